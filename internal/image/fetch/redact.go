package fetch

import (
	"net/url"
	"regexp"
	"strings"
)

const mask = "xxxxx"

var (
	// imageDigest ends an image reference such as nginx:1.27@sha256:9f86.
	imageDigest = regexp.MustCompile(`@sha(256|384|512):[0-9a-fA-F]+$`)
	// secretParameter matches the query parameters that authenticate presigned URLs.
	secretParameter = regexp.MustCompile(`(?i)([?&](?:sig|[\w-]*(?:signature|password|secret|[_-]token))=)[^&#]*`)
)

// Redact returns a URL that is safe to store and show. It masks the user name and password, and
// query parameters that hold signatures or access tokens. It also handles malformed URLs. Text
// without "://", such as a file name, is returned unchanged. Redact is idempotent.
func Redact(address string) string {
	scheme, rest, ok := strings.Cut(address, "://")
	if !ok {
		return address
	}
	digest := imageDigest.FindString(rest)
	rest = strings.TrimSuffix(rest, digest)
	authority := rest
	// A password with an unescaped "/", "?" or "#" makes the URL fail to parse, but that password
	// must still be masked.
	if _, err := url.Parse("//" + rest); err == nil {
		if end := strings.IndexAny(rest, "/?#"); end >= 0 {
			authority = rest[:end]
		}
	}
	if at := strings.LastIndex(authority, "@"); at >= 0 {
		rest = mask + rest[at:]
	}
	return scheme + "://" + secretParameter.ReplaceAllString(rest, "${1}"+mask) + digest
}
