// Package proc runs processes, each under an id, with limits, a user and a
// control group of its own, and ends all that one has started with it.
//
// What lives here: what a process is run with, the interface of who has some run
// (Runner), and their parent's side (Processes). What must not: what a process is
// for (hypervisor/), and until when it may run (guard/).
package proc

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// Errors that callers decide by.
var (
	// ErrExists: a process of this id runs.
	ErrExists = errors.New("a process of this id runs already")
	// ErrCannotLimit: this host has nothing to limit processes with.
	ErrCannotLimit = errors.New("this server can't limit processors")
)

// Process is what to run.
type Process struct {
	// ID names it: one process per id at a time.
	ID   string   `json:"id"`
	Path string   `json:"path"`
	Args []string `json:"args"`
	// Dir is its working directory.
	Dir string `json:"dir"`
	// LogPath is the file that its output is appended to.
	LogPath string `json:"log_path"`
	// User is whom it runs as, and Groups whose rights it has besides; 0: its
	// parent's own.
	User   uint32        `json:"user,omitempty"`
	Groups []uint32      `json:"groups,omitempty"`
	Limits cgroup.Limits `json:"limits,omitzero"`
	// Files name what its parent keeps, such as sockets: it gets them as descriptors,
	// from 3 on.
	Files []string `json:"files,omitempty"`
	// Namespaces are those that it has for itself.
	Namespaces []Namespace `json:"namespaces,omitempty"`
}

// Namespace is a part of the system that a process may have for itself: see
// namespaces(7). It is called as in /proc/PID/ns.
type Namespace string

// namespaces are their flags of clone(2).
var namespaces = map[Namespace]uintptr{
	"ipc": unix.CLONE_NEWIPC, "mnt": unix.CLONE_NEWNS, "net": unix.CLONE_NEWNET, "pid": unix.CLONE_NEWPID, "uts": unix.CLONE_NEWUTS,
}

func cloneFlags(list []Namespace) (flags uintptr, err error) {
	for _, n := range list {
		if namespaces[n] == 0 {
			return 0, fmt.Errorf("there is no namespace %q", n)
		}
		flags |= namespaces[n]
	}
	return flags, nil
}

// Running is a process that runs.
type Running struct {
	ID  string `json:"id"`
	PID int    `json:"pid"`
}

// Exit is how a process has ended.
type Exit struct {
	ID string `json:"id"`
	// Code is what it returned; -1: a signal has ended it.
	Code int `json:"code"`
	// How says it in words, such as "exit status 1" or "signal: killed".
	How string `json:"how"`
}

// maxExits bounds how many are kept.
const maxExits = 500

// Exits keeps the last ones. The zero value is ready.
type Exits struct{ list []Exit }

// Add adds one.
func (e *Exits) Add(one Exit) {
	e.list = append(slices.Clone(e.list[max(0, len(e.list)-maxExits+1):]), one)
}

// All are those that are kept, the oldest first. Not to be changed.
func (e *Exits) All() []Exit { return e.list }

// Find returns the last one of an id; nil if that is not known.
func (e *Exits) Find(id string) *Exit {
	for _, one := range slices.Backward(e.list) {
		if one.ID == id {
			return &one
		}
	}
	return nil
}

// Runner has processes run that outlive this one. Safe for concurrent use.
type Runner interface {
	// Start runs a process. ErrExists when one of this id runs.
	Start(ctx context.Context, p Process) (pid int, err error)
	// Kill ends it, with all that it has started, and returns when that is gone.
	// One that is not there is gone.
	Kill(ctx context.Context, id string) error
	List(ctx context.Context) ([]Running, error)
	// Limit changes its limits of processors; those of memory stay. ErrCannotLimit
	// when this host can't.
	Limit(ctx context.Context, id string, l cgroup.Limits) error
	// Done is closed when it is gone, or is not known.
	Done(id string) <-chan struct{}
	// Exit is how the last one of an id has ended; nil if that is not known.
	Exit(id string) *Exit
}
