package fetch

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"strings"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// imageSuffixes lists the extensions of image files, outermost first.
var imageSuffixes = []string{".gz", ".xz", ".zst", ".bz2", ".qcow2", ".raw", ".img", ".vmdk", ".vdi", ".vhdx", ".ova"}

// ImageName derives a valid image name from a file path or a URL.
func ImageName(source string) string {
	source, _, _ = strings.Cut(Redact(source), "?")
	name := strings.ToLower(path.Base(source))
	for _, suffix := range imageSuffixes {
		name = strings.TrimSuffix(name, suffix)
	}
	return cmp.Or(record.NameFrom(name), "image")
}

// CheckURL returns an error unless address is an https URL, an http URL with a checksum, or the name of a cloud
// image.
func CheckURL(address, sha256 string) error {
	redacted := Redact(address)
	switch u, err := url.Parse(address); {
	case IsCloudName(address):
	case err != nil:
		return fmt.Errorf("%s: invalid URL: percent-encode special characters", redacted)
	case u.Scheme == "http" && sha256 == "":
		return fmt.Errorf("%s: plain http can be tampered with in transit: use --sha256 or an https URL", redacted)
	case u.Scheme != "https" && u.Scheme != "http":
		return fmt.Errorf("%s: only https and http URLs and files can be imported", redacted)
	}
	return nil
}
