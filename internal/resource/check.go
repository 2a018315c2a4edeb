package resource

import (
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

// CheckName returns an error unless name is safe to use in host names and paths.
func CheckName(kind, name string) error {
	if name != "" && record.NameFrom(name) == name {
		return nil
	}
	return Invalidf("invalid %s name %q: use 1 to %d of a-z, 0-9 and '-', with no '-' at either end",
		kind, name, record.MaxNameLength)
}

func CheckZone(zone string) error {
	if len(zone) > maxZoneLength || strings.ContainsFunc(zone, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return Invalidf("invalid zone %q: use at most %d printable ASCII characters without spaces", zone, maxZoneLength)
	}
	return nil
}
