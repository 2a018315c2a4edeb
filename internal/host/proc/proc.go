// Package proc runs processes, each with its own ID, limits, user and cgroup, and kills a process
// together with its descendants.
//
// It defines the process specification, the client interface (Runner) and the parent-side
// implementation (Processes). It does not know what a process is for (see package hypervisor) or
// how long it may run (see package supervisor).
package proc

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// Sentinel errors.
var (
	// ErrExists is returned when a process with the same ID is running.
	ErrExists = errors.New("a process with this ID is already running")
	// ErrCannotLimit is returned when the host has no mechanism for CPU limits.
	ErrCannotLimit = errors.New("this server cannot limit CPU usage")
)

// Process specifies a process to run.
type Process struct {
	// ID identifies the process. At most one process runs per ID.
	ID   string   `json:"id"`
	Path string   `json:"path"`
	Args []string `json:"args"`
	// Dir is the working directory.
	Dir string `json:"dir"`
	// LogPath is the file to which stdout and stderr are appended. It is emptied when it exceeds 1 MiB.
	LogPath string `json:"log_path"`
	// User is the UID to run as, and Groups are the supplementary groups. If User is 0, the process
	// inherits its parent's credentials.
	User   uint32        `json:"user,omitempty"`
	Groups []uint32      `json:"groups,omitempty"`
	Limits cgroup.Limits `json:"limits,omitzero"`
	// Files names entries in the parent's fd store, such as sockets. The process inherits them as
	// descriptors 3 and up.
	Files []string `json:"files,omitempty"`
	// Namespaces lists the namespaces to create for the process.
	Namespaces []Namespace `json:"namespaces,omitempty"`
}

// Namespace is a Linux namespace type, named as in /proc/PID/ns. See namespaces(7).
type Namespace string

// namespaces maps each Namespace to its clone(2) flag.
var namespaces = map[Namespace]uintptr{
	"ipc": unix.CLONE_NEWIPC, "mnt": unix.CLONE_NEWNS, "net": unix.CLONE_NEWNET, "pid": unix.CLONE_NEWPID, "uts": unix.CLONE_NEWUTS,
}

func cloneFlags(list []Namespace) (flags uintptr, err error) {
	for _, n := range list {
		if namespaces[n] == 0 {
			return 0, fmt.Errorf("unknown namespace %q", n)
		}
		flags |= namespaces[n]
	}
	return flags, nil
}

// Running identifies a running process.
type Running struct {
	ID  string `json:"id"`
	PID int    `json:"pid"`
}

// Exit describes how a process exited.
type Exit struct {
	ID string `json:"id"`
	// Code is the exit code, or -1 if the process was killed by a signal.
	Code int `json:"code"`
	// Description is a readable form, such as "exit status 1" or "signal: killed".
	Description string `json:"how"`
}

// maxExits is the number of exits that Exits retains.
const maxExits = 500

// Exits retains the most recent exits. The zero value is ready to use.
type Exits struct{ list []Exit }

// Add records an exit.
func (e *Exits) Add(one Exit) {
	e.list = append(slices.Clone(e.list[max(0, len(e.list)-maxExits+1):]), one)
}

// All returns the retained exits, oldest first. The caller must not modify the result.
func (e *Exits) All() []Exit { return e.list }

// Find returns the most recent exit for id, or nil if none is known.
func (e *Exits) Find(id string) *Exit {
	for _, one := range slices.Backward(e.list) {
		if one.ID == id {
			return &one
		}
	}
	return nil
}

// Runner runs processes that outlive the calling process. It is safe for concurrent use.
type Runner interface {
	// Start runs a process. It returns ErrExists if one with the same ID is running.
	Start(ctx context.Context, p Process) (pid int, err error)
	// Kill kills a process and its descendants and waits until they have exited. An unknown ID is
	// not an error.
	Kill(ctx context.Context, id string) error
	List(ctx context.Context) ([]Running, error)
	// Limit changes a process's CPU limits and leaves its memory limit unchanged. It returns
	// ErrCannotLimit if the host does not support CPU limits.
	Limit(ctx context.Context, id string, l cgroup.Limits) error
	// Done returns a channel that is closed when the process has exited. For an unknown ID, the
	// returned channel is already closed.
	Done(id string) <-chan struct{}
	// Exit returns the most recent exit for id, or nil if none is known.
	Exit(id string) *Exit
}
