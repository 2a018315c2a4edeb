package ops

import (
	"regexp"
	"strings"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Limits and defaults for requests.
const (
	MiB = 1 << 20

	DefaultReplicas = 2
	MaxReplicas     = 3

	MaxDisks = hypervisor.MaxDisks
	MaxPorts = record.MaxPorts

	maxZoneLength = 63
)

var validNamePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// CheckName returns an error unless name is safe to use in host names and paths.
func CheckName(kind, name string) error {
	if validNamePattern.MatchString(name) {
		return nil
	}
	return Invalidf("invalid %s name %q: use 1 to 63 of a-z, 0-9 and '-', with no '-' at either end", kind, name)
}

func CheckZone(zone string) error {
	if len(zone) > maxZoneLength || strings.ContainsFunc(zone, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return Invalidf("invalid zone %q: use at most %d printable ASCII characters without spaces", zone, maxZoneLength)
	}
	return nil
}
