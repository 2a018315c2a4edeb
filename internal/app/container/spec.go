package container

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/renameio/v2"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/signals"
)

// Spec is what a container is run with.
type Spec struct {
	// ID names it: one container of an ID at a time.
	ID string `json:"id"`
	// Root is the directory that its image was unpacked to (rootfs). It is only read, so
	// that many containers share it.
	Root string `json:"root"`
	// Args are its program and what that is given.
	Args []string `json:"args"`
	// Env is its environment, as NAME=VALUE.
	Env []string `json:"env,omitempty"`
	// WorkDir is where it begins; empty: "/". It is made where it is missing.
	WorkDir string `json:"work_dir,omitempty"`
	// User is whom it runs as: USER or USER:GROUP, by names of the image or numbers; empty:
	// root. Root of a container is nobody to the host.
	User string `json:"user,omitempty"`
	// Hostname is empty for the ID.
	Hostname string `json:"hostname,omitempty"`
	// ReadOnly: it writes nowhere but to its mounts, /dev/shm and /tmp.
	ReadOnly bool    `json:"read_only,omitempty"`
	Mounts   []Mount `json:"mounts,omitempty"`
	// Files are in it beside the image's, such as its configuration. Neither they nor Env are
	// ever on a disk. Without a file /etc/hosts there is one that knows localhost.
	Files []File `json:"files,omitempty"`
	// Relays are for programs that can't use sockets.
	Relays []Relay `json:"relays,omitempty"`
	// Limits hold for all that runs in it together.
	Limits cgroup.Limits `json:"limits,omitzero"`
	// LayerBytes is the size of the writable layer. Zero means DefaultLayerBytes.
	LayerBytes int64 `json:"layer_bytes,omitempty"`
	// PidsLimit limits the container's processes and threads. Zero means DefaultPidsLimit.
	PidsLimit uint32 `json:"pids_limit,omitempty"`
	// Health is how it is asked how it is; nil: it is well as soon as it runs.
	Health *Health `json:"health,omitempty"`
	// Terminal: it has one, which Exec without Args leads to.
	Terminal bool `json:"terminal,omitempty"`
	// StopSignal asks it to end, such as SIGTERM; empty: that.
	StopSignal string `json:"stop_signal,omitempty"`
}

// Mount is something of the host's that a container finds at a path.
type Mount struct {
	// Source is a directory, a file, or a volume: its NBD socket, or a block device. A volume
	// that was never written to gets a FileSystem, whose root belongs to who has Target in the
	// image, or to User.
	//
	// A container sees files as those of its users that have the numbers on the disk. Where
	// the file system can't do that (tmpfs before Linux 6.3, so /run of Debian 12), they are
	// nobody's: it uses them if all may.
	Source string `json:"source"`
	// Target is the absolute path in the container. It is made where it is missing. Symlinks
	// in it are resolved inside the container, and must not lead to /, /dev, /proc or /sys.
	Target   string `json:"target"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// FileSystem is ext4 or xfs; empty: ext4.
	FileSystem string `json:"file_system,omitempty"`
}

// File is one that a container reads. Its user is who the container runs as.
type File struct {
	// Target is the absolute path in the container.
	Target string `json:"target"`
	Data   []byte `json:"data"`
	// Mode says who may read it; 0: all may.
	Mode os.FileMode `json:"mode,omitempty"`
}

// Relay is a TCP port of a container's 127.0.0.1 that leads to a socket of the host's.
type Relay struct {
	Port uint16 `json:"port"`
	// Socket is the absolute path on the host. It must not be a link, and the container must not
	// be able to rename the directories above it.
	Socket string `json:"socket"`
}

// check finds what can't be run.
func (s *Spec) check() error {
	switch {
	case s.ID == "" || strings.ContainsAny(s.ID, "/\x00"):
		return fmt.Errorf("%q is no name for a container", s.ID)
	case len(s.Args) == 0 || s.Args[0] == "":
		return errors.New("neither the image nor you say which program to run: name one")
	case !filepath.IsAbs(s.Root):
		return fmt.Errorf("the image's directory %q is not absolute", s.Root)
	case s.WorkDir != "" && !filepath.IsAbs(s.WorkDir):
		return fmt.Errorf("the working directory %q is not absolute", s.WorkDir)
	}
	if _, err := signals.Number(s.StopSignal); err != nil {
		return err
	}
	seen := map[string]bool{}
	for _, m := range s.Mounts {
		target := filepath.Clean(m.Target)
		switch {
		case !filepath.IsAbs(m.Source) || !filepath.IsAbs(m.Target):
			return fmt.Errorf("mounting %q at %q: both paths must be absolute", m.Source, m.Target)
		case target == "/":
			return fmt.Errorf("mounting %s at /: that is the image's place", m.Source)
		case seen[target]:
			return fmt.Errorf("two mounts at %s", target)
		}
		seen[target] = true
	}
	for _, f := range s.Files {
		switch target := filepath.Clean(f.Target); {
		case !filepath.IsAbs(f.Target) || target == "/":
			return fmt.Errorf("%q is no path for a file", f.Target)
		case seen[target]:
			return fmt.Errorf("both a file and a mount, or two files, at %s", target)
		default:
			seen[target] = true
		}
	}
	return nil
}

// Status is what a container does.
type Status string

// The statuses. One that has ended has an Exit, and none of these.
const (
	// Created: all is there, and its program waits for Start.
	Created Status = "created"
	Running Status = "running"
	// Unwell: it runs, and does not answer its Health as it should.
	Unhealthy Status = "unhealthy"
)

// Exit is how a container has ended.
type Exit struct {
	// Code is what its program returned; 128 and a signal's number when that has ended it.
	Code int `json:"code"`
	// Signal is that, such as SIGKILL; empty: none.
	Signal string `json:"signal,omitempty"`
	// OutOfMemory: something in it was killed because it had no more memory.
	OutOfMemory bool `json:"out_of_memory,omitempty"`
	// Error is why it could not be run; empty: it was.
	Error string `json:"error,omitempty"`
	// At is when; zero: it was killed together with its keeper.
	At time.Time `json:"at,omitzero"`
}

// Names in a container's directory.
const (
	exitFile    = "exit.json"
	socketFile  = "shim.sock"
	keeperLog   = "shim.log"
	logDir      = "log"
	oldLayerDir = "layer"      // the writable layer of earlier versions
	usersFile   = "users.lock" // beside all of them
)

// writeFile writes what others read whole or not at all.
func writeFile(path string, v any) error {
	data, err := json.Marshal(v)
	if err == nil {
		err = renameio.WriteFile(path, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("writing %s: %w", filepath.Base(path), err)
	}
	return nil
}
