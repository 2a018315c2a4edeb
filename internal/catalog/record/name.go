package record

import (
	"fmt"
	"strings"
)

// MaxNameLength is the length limit of a record's name. It is that of a DNS label (RFC 1035, section 2.3.4).
const MaxNameLength = 63

// NameFrom derives a valid name from arbitrary text. It returns "" if nothing usable remains.
func NameFrom(text string) string {
	name := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '-'
	}, strings.ToLower(text))
	return strings.Trim(name[:min(len(name), MaxNameLength)], "-")
}

// WithSuffix appends a hyphen and a suffix to a name, which it shortens if necessary.
func WithSuffix(name, suffix string) string {
	return fmt.Sprintf("%.*s-%s", MaxNameLength-1-len(suffix), name, suffix)
}
