package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// A process that serves a block device must not share a memory limit with the processes that write
// to the device. They could otherwise deadlock. At the memory limit, each allocation waits until
// the cgroup's dirty pages are written back. That writeback needs the serving process, which is
// itself waiting for memory.
//
// Each Group can therefore have an I/O group, a sibling cgroup without a memory limit. The I/O
// group is killed and removed together with the Group (docs/decisions/0043).

// IOVariable is the environment variable that gives a process the result of [Group.IODir].
const IOVariable = "ARGON_IO_CGROUP"

// ioSuffix is appended to a Group's name to form the name of its I/O group.
const ioSuffix = "@io"

// IODir returns the directory of g's I/O group, a sibling cgroup without a memory limit. The
// directory is in the hierarchy that has the memory controller, and [OpenIOGroup] creates it. IODir
// returns "" if memory is not limited.
func (g *Group) IODir() string {
	switch dirs := g.tree.dirs; {
	case dirs.V1[memory] != "":
		return filepath.Join(dirs.V1[memory], g.name+ioSuffix)
	case g.tree.memory:
		return filepath.Join(dirs.V2, g.name+ioSuffix)
	}
	return ""
}

// IOGroup moves the calling process between its own cgroup (a Group) and a sibling cgroup that has
// no memory limit (the I/O group). An IOGroup holds the cgroup files open, so it keeps working
// after the process loses access to the cgroup file system. The methods of a nil IOGroup leave the
// process in its current cgroup.
type IOGroup struct {
	// The io field is the cgroup.procs file of the I/O group, and the home field is that of the
	// process's own Group.
	io, home *os.File
}

// OpenIOGroup creates and opens the I/O group at dir. It returns nil if dir is empty.
func OpenIOGroup(dir string) (*IOGroup, error) {
	if dir == "" {
		return nil, nil
	}
	if err := mkdir(dir); err != nil {
		return nil, err
	}
	io, err := os.OpenFile(filepath.Join(dir, "cgroup.procs"), os.O_WRONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("open I/O cgroup: %w", err)
	}
	home, err := os.OpenFile(filepath.Join(strings.TrimSuffix(dir, ioSuffix), "cgroup.procs"), os.O_WRONLY, 0)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open this process's cgroup: %w", err), io.Close())
	}
	return &IOGroup{io, home}, nil
}

// Enter moves the calling process into the I/O group.
func (g *IOGroup) Enter() error {
	if g == nil {
		return nil
	}
	return moveSelf(g.io)
}

// Start moves the calling process into the I/O group while the callback runs. If the callback
// starts a child process, all of the child's memory is therefore charged to the I/O group. The
// caller must not start other processes at the same time.
func (g *IOGroup) Start(start func() error) error {
	if g == nil {
		return start()
	}
	if err := moveSelf(g.io); err != nil {
		return err
	}
	return errors.Join(start(), moveSelf(g.home))
}

// Close closes the cgroup.procs files. The calling process stays in its current cgroup.
func (g *IOGroup) Close() error {
	if g == nil {
		return nil
	}
	return errors.Join(g.io.Close(), g.home.Close())
}

func moveSelf(procs *os.File) error {
	if _, err := procs.WriteString("0"); err != nil {
		return fmt.Errorf("move this process to another cgroup: %w", err)
	}
	return nil
}
