package record

import (
	"cmp"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The capabilities that a server can report.
const (
	CapNetworks       = argonv1.Capability_CAPABILITY_NETWORKS
	CapVLANs          = argonv1.Capability_CAPABILITY_VLANS
	CapContainers     = argonv1.Capability_CAPABILITY_CONTAINERS
	CapFaultTolerance = argonv1.Capability_CAPABILITY_FAULT_TOLERANCE
	CapTPM            = argonv1.Capability_CAPABILITY_TPM
	CapNFSServer      = argonv1.Capability_CAPABILITY_NFS_SERVER
	CapNFSClient      = argonv1.Capability_CAPABILITY_NFS_CLIENT
	CapRBDClient      = argonv1.Capability_CAPABILITY_RBD_CLIENT
	CapCephServer     = argonv1.Capability_CAPABILITY_CEPH_SERVER
)

// HasCapability reports whether a server has reported a capability.
func HasCapability(s *argonv1.Server, c argonv1.Capability) bool {
	return slices.Contains(s.GetCapabilities(), c)
}

// SetCapability adds or removes one capability. The list stays sorted, so equal sets compare equal.
func SetCapability(s *argonv1.Server, c argonv1.Capability, supported bool) {
	s.Capabilities = withMember(s.GetCapabilities(), c, supported)
}

// withMember returns a sorted copy of set, with v added if "member" is true and removed otherwise.
func withMember[T cmp.Ordered](set []T, v T, member bool) []T {
	next := slices.DeleteFunc(slices.Clone(set), func(e T) bool { return e == v })
	if member {
		next = append(next, v)
	}
	slices.Sort(next)
	return next
}
