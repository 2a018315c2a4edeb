package share

import (
	"fmt"
	"net/netip"
	"slices"
)

// These are paths in the container of a file server whose share is in a Ceph store.
const (
	// CephAccessPath is a file that holds the file server's CephAccess as JSON.
	CephAccessPath = "/etc/ceph-access.json"
	// SubvolumeDir is where the share's subvolume is mounted, in order to measure its usage.
	SubvolumeDir = "/subvolume"
)

// HeldDir is where the container that holds a server's mount has mounted the share.
const HeldDir = "/mnt"

// CephAccess holds what a client needs to mount one CephFS subvolume.
type CephAccess struct {
	// Conf is the content of a ceph.conf that contains Key.
	Conf     []byte           `json:"conf"`
	Monitors []netip.AddrPort `json:"monitors"`
	// User is the CephX user, without the prefix "client.".
	User       string `json:"user"`
	Key        string `json:"key"`
	FileSystem string `json:"file_system"`
	// Path is the subvolume's path in the file system.
	Path string `json:"path"`
	// Hostname identifies the client's sessions, so that they can be evicted.
	Hostname string `json:"hostname"`
	// FUSE selects ceph-fuse instead of the kernel's client.
	FUSE bool `json:"fuse,omitempty"`
}

// ClientConf returns the ceph.conf for ceph-fuse or NFS-Ganesha. It bounds their caches.
func (a *CephAccess) ClientConf() []byte {
	return fmt.Appendf(slices.Clone(a.Conf), `[client]
client_fs = %s
client_metadata = "hostname=%s"
client_mount_timeout = 300
client_oc_size = 48M
client_oc_max_dirty = 24M
ms_async_op_threads = 1
`, a.FileSystem, a.Hostname)
}
