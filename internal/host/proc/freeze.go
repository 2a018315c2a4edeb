package proc

import (
	"fmt"

	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// Freeze freezes a process and its descendants; see cgroup.Group.Freeze. It returns an error if the
// process is still starting, has exited or has no cgroup.
func (s *Processes) Freeze(id string) error { return s.withGroup(id, (*cgroup.Group).Freeze) }

// Thaw undoes Freeze.
func (s *Processes) Thaw(id string) error { return s.withGroup(id, (*cgroup.Group).Thaw) }

// Runnable reports whether a thread of the process or of a descendant is running or waiting for a
// CPU.
func (s *Processes) Runnable(id string) (runnable bool, err error) {
	err = s.withGroup(id, func(g *cgroup.Group) (err error) {
		runnable, err = g.Runnable()
		return err
	})
	return runnable, err
}

// withGroup calls do with the cgroup of a running process.
func (s *Processes) withGroup(id string, do func(*cgroup.Group) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch one := s.byID[id]; {
	case one == nil || one.pid == 0:
		return fmt.Errorf("%s is not running", id)
	case one.group == nil:
		return cgroup.ErrNoFreezer
	default:
		return do(one.group)
	}
}
