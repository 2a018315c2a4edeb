// Package runopts defines a container's runtime options, which correspond to flags of `docker run`,
// and the Linux capabilities, resource limits and sysctls that they may name.
//
// The package has no I/O, so that the API, the CLI and the container helpers can share it. Package
// container applies the options.
package runopts

import (
	"fmt"
	"strconv"
)

// Options holds a container's runtime options. The zero value selects Docker's defaults.
type Options struct {
	// AddCapabilities and DropCapabilities change the default set. See [Options.Capabilities].
	AddCapabilities  []string `json:"capabilities,omitempty"`
	DropCapabilities []string `json:"drop_capabilities,omitempty"`
	// NoNewPrivileges makes execve(2) ignore setuid bits and file capabilities.
	NoNewPrivileges bool `json:"no_new_privileges,omitempty"`
	// Groups lists supplementary groups, by name or number.
	Groups []string `json:"groups,omitempty"`
	// Init runs the command under an init process that forwards signals and reaps zombies.
	Init bool `json:"init,omitempty"`
	// System makes the command the init system of a whole distribution. It gets the capabilities that such a system
	// needs, and a cgroup subtree. The root file system is the volume that is mounted at "/".
	System bool `json:"system,omitempty"`
	// StdinOpen makes reads of standard input block instead of returning EOF.
	StdinOpen bool `json:"stdin_open,omitempty"`
	// HostNetwork runs the container in the server's network namespace.
	HostNetwork bool `json:"host_network,omitempty"`
	// OOMScoreAdj is the oom_score_adj of the container's processes, from 0 to 1000; see proc(5).
	OOMScoreAdj int `json:"oom_score_adj,omitempty"`
	// ShmBytes is the size of /dev/shm. Zero means [DefaultShmBytes].
	ShmBytes uint64            `json:"shm_bytes,omitempty"`
	Tmpfs    []Tmpfs           `json:"tmpfs,omitempty"`
	Devices  []Device          `json:"devices,omitempty"`
	Ulimits  []Ulimit          `json:"ulimits,omitempty"`
	Sysctls  map[string]string `json:"sysctls,omitempty"`
	DNS      DNS               `json:"dns,omitzero"`
}

// DefaultShmBytes returns the size of /dev/shm for a memory limit: half of it, as on a Linux host,
// and at least Docker's 64 MiB.
func DefaultShmBytes(memoryBytes uint64) uint64 { return max(64<<20, memoryBytes/2) }

// Tmpfs is a file system in memory.
type Tmpfs struct {
	Path string `json:"path"`
	// Bytes is the size. If it is zero, only the container's memory limit applies.
	Bytes uint64 `json:"bytes,omitempty"`
	// Mode holds the root directory's permissions in octal. It defaults to the mode of the image's
	// directory, or else 1777.
	Mode     string `json:"mode,omitempty"`
	UID      uint32 `json:"uid,omitempty"`
	GID      uint32 `json:"gid,omitempty"`
	Exec     bool   `json:"exec,omitempty"`
	ReadOnly bool   `json:"read_only,omitempty"`
}

// Device makes a device node of the host, or a directory of them, available at Path.
type Device struct {
	HostPath string `json:"host_path"`
	Path     string `json:"path"`
	ReadOnly bool   `json:"read_only,omitempty"`
}

// DNS overrides a container's own name, and adds to its /etc/hosts and /etc/resolv.conf.
type DNS struct {
	Hostname string   `json:"hostname,omitempty"`
	Domain   string   `json:"domain,omitempty"`
	Hosts    []Host   `json:"hosts,omitempty"`
	Servers  []string `json:"servers,omitempty"`
	Search   []string `json:"search,omitempty"`
	Options  []string `json:"options,omitempty"`
}

// Host is an entry of /etc/hosts. Address is an IP address or [HostGateway].
type Host struct {
	Name    string `json:"name"`
	Address string `json:"address"`
}

// HostGateway stands for the address of the container's server.
const HostGateway = "host-gateway"

// MaxID is the highest user or group ID in a container.
const MaxID = 1<<16 - 1

// ParseID parses a numeric user or group ID.
func ParseID(text string) (uint32, error) {
	id, err := strconv.ParseUint(text, 10, 32)
	if err != nil || id > MaxID {
		return 0, fmt.Errorf("invalid user or group ID %.20q (want 0-%d)", text, MaxID)
	}
	return uint32(id), nil
}

// ParseMode parses file permissions in octal, which must not exceed limit.
func ParseMode(text string, limit uint32) (uint32, error) {
	mode, err := strconv.ParseUint(text, 8, 32)
	if err != nil || uint32(mode) > limit {
		return 0, fmt.Errorf("invalid mode %.20q (want an octal number up to %04o)", text, limit)
	}
	return uint32(mode), nil
}
