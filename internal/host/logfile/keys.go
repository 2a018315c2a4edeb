package logfile

import (
	"bytes"
	"regexp"
)

// urlKeys finds the credentials of a URL, and its query and fragment. The second form of
// credentials has a password with an unescaped "/", "?" or "#", as an error about a mistyped URL
// quotes it; a port followed by a path does not match it.
var urlKeys = regexp.MustCompile(`(\w+://)(?:[^\s/?#"]*@|[^\s/:"\[]+:\d*[^\d\s/"][^\s"]*@)?([^\s?#"]*)(?:[?#](?:[^\s"\\]|\\[^"])*)?`)

// joinToken finds a join token.
var joinToken = regexp.MustCompile(`argon1\.[\w.-]+`)

// WithoutKeys removes join tokens from a text, and credentials, queries and fragments from its URLs.
func WithoutKeys(text []byte) []byte {
	text = joinToken.ReplaceAll(text, []byte("REDACTED"))
	if !bytes.Contains(text, []byte("://")) {
		return text
	}
	return urlKeys.ReplaceAll(text, []byte("$1$2"))
}
