// Package share defines what the file server of a share, its clients and the agent must agree on:
// paths, the NFS port, mount options, and the messages between the agent and the file server.
//
// A share is a replicated XFS volume that NFS-Ganesha exports over NFS 4.1 and 4.2 (RFC 8881, RFC
// 7862). Running Ganesha belongs in share/fileserver, and mounting in share/nfsmount. Deriving a
// share's clients from the catalog belongs in share/sharerecord. See docs/decisions/0087.
//
// A share in a Ceph store is a CephFS subvolume instead, which apps and servers mount directly; see
// share/cephmount and docs/decisions/0090. An external share has no file server; see share/externalmount.
package share

import (
	"fmt"
	"net/netip"
	"strings"
)

// Port is the TCP port on which every share is served.
const Port = 2049

// These are paths in the file server's container.
const (
	// BinaryPath is where the Argon executable is mounted.
	BinaryPath = "/argon"
	// VolumeDir is where the share's volume is mounted.
	VolumeDir = "/share"
)

// SocketName is the name of the agent's socket in the file server's services directory. The agent
// sends an Export whenever it changes, and the file server sends its Usage periodically. Both are
// streams of JSON values.
const SocketName = "share.sock"

// Export tells a file server which clients to serve.
type Export struct {
	// ServerID identifies the server that runs the file server.
	ServerID   string `json:"server_id"`
	RootSquash bool   `json:"root_squash,omitempty"`
	// Clients is sorted by descending prefix length. The first match applies.
	Clients []Client `json:"clients,omitempty"`
}

// Client is a workload's address or a range of addresses that may mount a share.
type Client struct {
	Prefix   netip.Prefix `json:"prefix"`
	ReadOnly bool         `json:"read_only,omitempty"`
	// Denied makes the entry an exception from a wider one.
	Denied bool `json:"denied,omitempty"`
	// Workload is true for a machine or an app instance. ServerID is then the server that the
	// workload is assigned to, or empty if it is not running.
	Workload bool   `json:"workload,omitempty"`
	ServerID string `json:"server_id,omitempty"`
	// MigrationID identifies the workload's last live migration, if it had one.
	MigrationID string `json:"migration_id,omitempty"`
}

// Match returns the entry that applies to an address, and reports whether the address has access.
func (e Export) Match(a netip.Addr) (Client, bool) {
	for _, c := range e.Clients {
		if c.Prefix.Contains(a) {
			return c, !c.Denied
		}
	}
	return Client{}, false
}

// Usage is the measured usage of a share's file system.
type Usage struct {
	UsedBytes  uint64 `json:"used_bytes"`
	TotalBytes uint64 `json:"total_bytes"`
	// Files is the number of inodes in use.
	Files uint64 `json:"files"`
}

// FileSystemType is the kernel's name for the NFS 4 client.
const FileSystemType = "nfs4"

// Mount describes how a client mounts a share.
type Mount struct {
	// Name is the share's name. It is used only in messages.
	Name    string     `json:"name"`
	Address netip.Addr `json:"address"`
	// Path is the absolute mount path.
	Path     string `json:"path"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// Seed makes a container copy its image's files at Path to the share, if the share is empty.
	Seed bool `json:"seed,omitempty"`
	// Ceph, if set, makes the client mount the share's subvolume instead of using NFS.
	Ceph *CephAccess `json:"ceph,omitempty"`
	// External, if set, makes the client mount files outside the cluster. Address is then unset.
	External *External `json:"external,omitempty"`
}

// Source returns the mount's source, such as "10.0.0.5:/".
func (m Mount) Source() string {
	if m.Address.Is6() {
		return fmt.Sprintf("[%s]:/", m.Address)
	}
	return m.Address.String() + ":/"
}

// Options returns the NFS mount options; see nfs(5). The mount is hard, so I/O waits during a
// failover instead of failing. The options include the server's address, so the kernel can mount
// the share without the mount.nfs helper.
//
// The version is 4.1 because a share can fail over to a server whose Ganesha does not offer 4.2.
func (m Mount) Options() string {
	protocol := "tcp"
	if m.Address.Is6() {
		protocol = "tcp6"
	}
	return fmt.Sprintf("vers=4.1,hard,proto=%s,addr=%s", protocol, m.Address)
}

// FstabFields returns the six fields of the mount's entry in fstab(5), with any extra options. BusyBox's
// mount accepts the other options.
func (m Mount) FstabFields(extra ...string) []string {
	options := strings.Join(append([]string{m.Options(), "nosuid,nodev,_netdev"}, extra...), ",")
	if m.ReadOnly {
		options += ",ro"
	}
	return []string{m.Source(), m.Path, FileSystemType, options, "0", "0"}
}
