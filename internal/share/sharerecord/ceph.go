package sharerecord

import (
	"fmt"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// RecoveryVolumeName returns the name of the volume that holds the NFS recovery records of a share in
// a Ceph store.
func RecoveryVolumeName(name string) string { return "nfs-" + name }

// InCeph reports whether the named share is in a Ceph store. A partial view has the shares of the
// server's own app instances.
func InCeph(st *catalog.State, name string) bool { return Named(st, name).GetSubvolume() != nil }

const cephHostnamePrefix = "argon-instance-"

// CephHostname returns the host name under which an app instance opens CephFS sessions. It changes with
// every assignment.
func CephHostname(m *catalogv1.Machine) string {
	return fmt.Sprintf("%s%s-%d", cephHostnamePrefix, m.GetMeta().GetId(), m.GetAssignment().GetEpoch())
}

// IsCephHostname reports whether a host name has the form that CephHostname returns.
func IsCephHostname(name string) bool { return strings.HasPrefix(name, cephHostnamePrefix) }

// Needs lists the share software that a workload needs on its server.
type Needs struct{ NFSServer, NFSClient, CephGateway, CephClient bool }

// NeedsOf returns what a workload needs. A machine needs nothing, because its guest is the client.
func NeedsOf(st *catalog.State, m *catalogv1.Machine) (n Needs) {
	if m.GetInstanceOf() == nil {
		return n
	}
	n.NFSServer = record.IsFileServer(m.GetSpec())
	n.CephGateway = n.NFSServer && st.Apps.Get(m.GetInstanceOf().GetAppId()).GetSubvolume() != nil
	n.CephClient = n.CephGateway
	for _, use := range m.GetSpec().GetShares() {
		switch {
		case InCeph(st.InProjectOf(m), use.GetName()):
			n.CephClient = true
		case use.GetExternal() == "", External(st, use.GetExternal()).GetSpec().GetNfs() != "":
			n.NFSClient = true
		}
	}
	return n
}

// MountedDirectly reports whether an app or a server mounts a share without its file server.
func MountedDirectly(st *catalog.State, name string) bool {
	if !InCeph(st, name) {
		return false
	}
	for range st.AppsSharing(name) {
		return true
	}
	for m := range st.MachinesSharing(name) {
		if m.GetInstanceOf() != nil {
			return true
		}
	}
	return false
}
