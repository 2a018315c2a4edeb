package container

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/google/renameio/v2"

	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/runopts"
	"github.com/argon-cluster/argon/internal/host/signals"
	"github.com/argon-cluster/argon/internal/share"
)

// Spec describes a container to run.
type Spec struct {
	// ID identifies the container. Only one container with a given ID can exist at a time.
	ID string `json:"id"`
	// Root is the directory of the unpacked image (see rootfs). It is never written, so many
	// containers can share it. A system container has none.
	Root string `json:"root"`
	// LargeIDs lists the user and group IDs above 65535 that the image uses.
	LargeIDs []uint32 `json:"large_ids,omitempty"`
	// Args is the command and its arguments.
	Args []string `json:"args"`
	// Env is the environment, as NAME=VALUE entries.
	Env []string `json:"env,omitempty"`
	// WorkDir is the working directory, which is created if it is missing. It defaults to "/".
	WorkDir string `json:"work_dir,omitempty"`
	// User is USER or USER:GROUP, as numeric IDs or names defined in the image. It defaults to
	// root, which is unprivileged on the host.
	User string `json:"user,omitempty"`
	// Hostname identifies the container to file servers, and is its host name unless DNS overrides
	// that. It defaults to the ID.
	Hostname string `json:"hostname,omitempty"`
	// ReadOnly makes the root file system read-only. The container can then write only to its
	// mounts, /dev/shm and /tmp.
	ReadOnly bool    `json:"read_only,omitempty"`
	Mounts   []Mount `json:"mounts,omitempty"`
	// Files are injected in addition to the image's files, for example as configuration. Neither
	// Files nor Env is written to disk, except for writable files. If there is no /etc/hosts, a default
	// one defines localhost.
	Files []File `json:"files,omitempty"`
	// Relays give the container access to unix sockets of the daemon.
	Relays []Relay `json:"relays,omitempty"`
	// Limits apply to all processes in the container combined.
	Limits cgroup.Limits `json:"limits,omitzero"`
	// LayerBytes is the size of the writable layer. Zero means DefaultLayerBytes.
	LayerBytes int64 `json:"layer_bytes,omitempty"`
	// PidsLimit limits the container's processes and threads. Zero means DefaultPidsLimit.
	PidsLimit uint32 `json:"pids_limit,omitempty"`
	runopts.Options
	// Health is the health check. If it is nil, the container is healthy as soon as it runs.
	Health *Health `json:"health,omitempty"`
	// Terminal gives the main process a terminal. An Exec call with empty Args attaches to that
	// terminal.
	Terminal bool `json:"terminal,omitempty"`
	// StopSignal is the signal that asks the container to exit. It defaults to SIGTERM.
	StopSignal string `json:"stop_signal,omitempty"`
	// Shares are mounted from CephFS, or over NFS in the network that Connect sets up, or are external. Neither NFS nor
	// ceph-fuse supports ID-mapped mounts. The users of a container with shares therefore have the
	// same IDs on the host, although their capabilities still apply only inside the container.
	Shares []share.Mount `json:"shares,omitempty"`
	// StorageNetwork is the path of the network namespace from which Ceph and external shares are
	// reached. The container's own processes cannot use that namespace.
	StorageNetwork string `json:"storage_network,omitempty"`
	// FileServer runs the container without a user namespace, and with the capabilities and the
	// block devices that an NFS server needs. It must be set only for trusted programs.
	FileServer bool `json:"file_server,omitempty"`
	// Connect, if set, configures the container's network namespace before anything is mounted. The
	// argument is a process in that namespace.
	Connect func(pid int) error `json:"-"`
}

// UsesHostIDs reports whether the container's user IDs are the same as the host's.
func (s *Spec) UsesHostIDs() bool { return s.FileServer || len(s.Shares) > 0 }

// NodeName returns the host name that the container's processes see.
func (s *Spec) NodeName() string { return cmp.Or(s.DNS.Hostname, s.Hostname, s.ID) }

// ShareDir returns the path at which Spec.Shares[i] is mounted in the shim's mount namespace.
func ShareDir(i int) string { return filepath.Join(SharesDir, strconv.Itoa(i)) }

// ExternalSuffix follows ShareDir in the path of the part of an external share that the container sees.
func ExternalSuffix(p share.Protocol) string { return "." + string(p) }

// SharesDir is the parent of all directories that ShareDir returns, and of the shares' submounts.
const SharesDir = runc.Dir + "/shares"

// Mount makes a host resource available at a path in the container.
type Mount struct {
	// Source is a directory, a file, or a volume (an NBD socket or a block device). A volume that
	// was never written is formatted with FileSystem. The new root directory gets the owner that
	// Target has in the image. If the image has no such directory, Spec.User becomes the owner.
	//
	// Mounts are ID-mapped, so a user ID stored on disk refers to the container's user with that
	// ID. Some file systems do not support ID mapping, such as tmpfs before Linux 6.3 (/run on
	// Debian 12). There the files belong to "nobody", and only the permission bits for "other"
	// apply.
	Source string `json:"source"`
	// Target is the absolute path in the container, which is created if it is missing. Symlinks in
	// it are resolved inside the container, and must not resolve to /, /dev, /proc or /sys.
	Target   string `json:"target"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// FileSystem is ext4 (the default) or xfs.
	FileSystem string `json:"file_system,omitempty"`
	// NoCopy keeps an empty volume from being seeded with the image's files.
	NoCopy bool `json:"no_copy,omitempty"`
	// SubPath is the directory of the volume to mount. Empty means its root.
	SubPath string `json:"sub_path,omitempty"`
	// Optional is set for an image's VOLUME. The mount is omitted if its target is a file, or is inside another mount.
	Optional bool `json:"optional,omitempty"`
}

// File is a file injected into a container.
type File struct {
	// Target is the absolute path in the container.
	Target string `json:"target"`
	Data   []byte `json:"data"`
	// Mode holds the permission bits. Zero means world-readable.
	Mode os.FileMode `json:"mode,omitempty"`
	// UID and GID own the file. They default to the IDs of the container's user.
	UID *uint32 `json:"uid,omitempty"`
	GID *uint32 `json:"gid,omitempty"`
	// System marks a generated file such as /etc/hosts, which yields to any other file or mount at
	// its target. Only such a file is writable, unless the root file system is read-only. A system
	// container stores it in its root volume.
	System bool `json:"system,omitempty"`
	// Writable stores the file in the volume or the share that contains Target, as filetree.Install does. If a volume is
	// mounted at Target itself, the file is that mount's SubPath.
	Writable bool `json:"writable,omitempty"`
	// App is the name of the app that provides a writable file.
	App string `json:"app,omitempty"`
}

// Relay forwards a TCP port on a container's 127.0.0.1, or a unix socket that it can see, to a unix socket on the host.
type Relay struct {
	Port uint16 `json:"port"`
	// Path, if set, replaces Port. It is the absolute path on the host of a socket that the shim creates for one of the Mounts.
	Path string `json:"path,omitempty"`
	// Socket is the absolute path on the host. It must not be a link, and the container must not
	// be able to rename the directories above it.
	Socket string `json:"socket"`
}

// check validates the spec.
func (s *Spec) check() error {
	switch {
	case s.ID == "" || strings.ContainsAny(s.ID, "/\x00"):
		return fmt.Errorf("invalid container ID %q", s.ID)
	case len(s.Args) == 0 || s.Args[0] == "":
		return errors.New("no command specified, and the image has no default; specify a command")
	case s.System && (len(s.Mounts) == 0 || s.Mounts[0].Target != "/"):
		return errors.New("a system container needs a root volume")
	case s.System && (s.UsesHostIDs() || s.HostNetwork):
		return errors.New("a system container can use neither shares nor the host network")
	case !s.System && !filepath.IsAbs(s.Root):
		return fmt.Errorf("image directory %q is not absolute", s.Root)
	case s.WorkDir != "" && !filepath.IsAbs(s.WorkDir):
		return fmt.Errorf("working directory %q is not absolute", s.WorkDir)
	}
	if _, err := signals.Number(s.StopSignal); err != nil {
		return err
	}
	for name, value := range s.Sysctls {
		if err := runopts.CheckSysctl(name, value); err != nil {
			return err
		}
	}
	seen := map[string]bool{}
	for _, m := range s.Mounts {
		target := filepath.Clean(m.Target)
		switch {
		case !filepath.IsAbs(m.Source) || !filepath.IsAbs(m.Target):
			return fmt.Errorf("mount %q at %q: both paths must be absolute", m.Source, m.Target)
		case target == "/" && !s.System:
			return fmt.Errorf("mount %s at /: cannot replace the root file system", m.Source)
		case seen[target]:
			return fmt.Errorf("two mounts at %s: each mount needs its own target path", target)
		}
		seen[target] = true
	}
	for _, m := range s.Shares {
		target := filepath.Clean(m.Path)
		if !filepath.IsAbs(target) || target == "/" || seen[target] {
			return fmt.Errorf("mount share %s at %q: the path must be absolute and not in use", m.Name, m.Path)
		}
		seen[target] = true
	}
	for _, f := range withSystemFiles(s) {
		switch target := filepath.Clean(f.Target); {
		case !filepath.IsAbs(f.Target) || target == "/":
			return fmt.Errorf("invalid file path %q", f.Target)
		case seen[target] && !f.Writable:
			return fmt.Errorf("file %s conflicts with another file or mount", target)
		default:
			seen[target] = true
		}
	}
	return nil
}

// Status is the state of a container.
type Status string

// These constants are the possible values of Status. A container that has exited has no Status; an
// Exit value describes it instead.
const (
	// Created means that setup is complete and the main process is waiting for Start.
	Created Status = "created"
	Running Status = "running"
	// Unhealthy means that the container is running but has not passed its health check.
	Unhealthy Status = "unhealthy"
)

// Exit is a container's exit status.
type Exit struct {
	// Code is the main process's exit code, or 128 plus the number of the signal that killed it.
	Code int `json:"code"`
	// Signal is the name of the signal that killed the main process, such as SIGKILL, or empty.
	Signal string `json:"signal,omitempty"`
	// OutOfMemory is true if a process in the container was OOM-killed.
	OutOfMemory bool `json:"out_of_memory,omitempty"`
	// Error is the reason that the container could not run, or empty if it ran.
	Error string `json:"error,omitempty"`
	// HealthFailure is set if the container was stopped because its health check failed.
	HealthFailure string `json:"health_failure,omitempty"`
	// StorageFailure is set if the container was killed because a volume or a share became unusable.
	StorageFailure string `json:"storage_failure,omitempty"`
	// At is the exit time. It is zero if the container was killed together with its shim.
	At time.Time `json:"at,omitzero"`
}

// File names in a container's directory.
const (
	exitFile   = "exit.json"
	socketFile = "shim.sock"
	shimLog    = "shim.log"
	logDir     = "log"
	usersFile  = "users.lock" // in the parent of all container directories
)

// writeFile atomically writes v to path as JSON.
func writeFile(path string, v any) error {
	data, err := json.Marshal(v)
	if err == nil {
		err = renameio.WriteFile(path, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", filepath.Base(path), err)
	}
	return nil
}
