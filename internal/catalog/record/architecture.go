package record

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// These are the architectures on which a server can run.
const (
	X86   = argonv1.Architecture_ARCHITECTURE_X86_64
	ARM64 = argonv1.Architecture_ARCHITECTURE_AARCH64
)

// architectureAliases holds the names that Go, OCI and Debian use where they differ from uname(1).
var architectureAliases = map[string]argonv1.Architecture{
	"amd64": X86, "arm64": ARM64, "ppc64el": argonv1.Architecture_ARCHITECTURE_PPC64LE, "powerpc": argonv1.Architecture_ARCHITECTURE_PPC,
}

// ParseArchitecture parses the name of an architecture, such as "aarch64" or "arm64".
func ParseArchitecture(name string) (a argonv1.Architecture, ok bool) {
	if a, ok = architectureAliases[name]; ok {
		return a, true
	}
	return ParseEnum[argonv1.Architecture](name)
}

// GoArchitecture returns the name that Go and OCI images use for a server's architecture.
func GoArchitecture(a argonv1.Architecture) string {
	return cmp.Or(map[argonv1.Architecture]string{X86: "amd64", ARM64: "arm64"}[a], FormatEnum(a))
}

// FormatArchitectures returns a comma-separated list of architectures.
func FormatArchitectures(list []argonv1.Architecture) string {
	var names []string
	for _, a := range list {
		names = append(names, FormatEnum(a))
	}
	return strings.Join(names, ", ")
}

// ServerArchitecture returns the architecture of a server's CPUs.
func ServerArchitecture(s *argonv1.Server) argonv1.Architecture {
	return cmp.Or(s.GetArchitecture(), X86)
}

// ComputeArchitectures returns the architectures of the servers that have the compute role, sorted.
func ComputeArchitectures(servers iter.Seq[*argonv1.Server]) (list []argonv1.Architecture) {
	for s := range servers {
		if a := ServerArchitecture(s); HasRole(s, RoleCompute) && (a == X86 || a == ARM64) && !slices.Contains(list, a) {
			list = append(list, a)
		}
	}
	slices.Sort(list)
	return list
}

// BootImages returns the names of the images that a machine needs for direct kernel boot.
func BootImages(m *catalogv1.Machine) (names []string) {
	boot := m.GetSpec().GetDirectBoot()
	for _, name := range []string{boot.GetKernel(), boot.GetInitrd()} {
		if name != "" {
			names = append(names, name)
		}
	}
	return names
}

// AppArchitectures returns the architectures on which an app image runs, or nil if i is nil. An image
// from before architectures were recorded is for x86-64.
func AppArchitectures(i *catalogv1.Image) []argonv1.Architecture {
	if i != nil && len(i.GetArchitectures()) == 0 {
		return []argonv1.Architecture{X86}
	}
	return i.GetArchitectures()
}
