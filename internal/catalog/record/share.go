package record

import (
	"cmp"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// These are the capabilities for shares in Ceph stores.
const (
	CapCephFSClient  = argonv1.Capability_CAPABILITY_CEPHFS_CLIENT
	CapCephFSGateway = argonv1.Capability_CAPABILITY_CEPHFS_GATEWAY
)

// ServerMount returns the server's mount that a container with this spec holds, or nil.
func ServerMount(s *argonv1.MachineSpec) *argonv1.ServerMount {
	return s.GetContainer().GetServerMount()
}

// IsFileServer reports whether a spec describes the file server of a share.
func IsFileServer(s *argonv1.MachineSpec) bool { return s.GetContainer().GetExport() != nil }

// IsShare reports whether an app is the record of a share (docs/decisions/0087).
func IsShare(app *catalogv1.App) bool { return IsFileServer(app.GetSpec().GetTemplate()) }

// AppNoun returns the user-facing noun for an app record: "app" or "share".
func AppNoun(app *catalogv1.App) string {
	if IsShare(app) {
		return "share"
	}
	return "app"
}

// AcceptsMounts reports whether a server may mount shares. Unlike a workload, a server's own mount does
// not need the compute role.
func AcceptsMounts(s *argonv1.Server) bool { return s != nil && !s.GetWitness() && s.GetDrain() == nil }

// ServesShare reports whether a container is a share's file server or a server's mount of a share.
func ServesShare(s *argonv1.MachineSpec) bool { return IsFileServer(s) || ServerMount(s) != nil }

// ShareName returns the name of the share or of the external share that a mount refers to.
func ShareName(use *argonv1.ShareMount) string { return cmp.Or(use.GetName(), use.GetExternal()) }
