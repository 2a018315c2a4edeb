package devcluster

import (
	"bytes"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/procstat"
)

// Guest is a process of a workload.
type Guest struct {
	Server *Server
	PID    int
}

// Executing reports whether the process can execute: it is not frozen, stopped or being killed. A
// fenced guest exists but does not execute.
func (g Guest) Executing() bool {
	// Check for a freeze first, because a guest may be killed and then thawed.
	return !cgroup.Frozen(g.PID) && !halted(g.PID)
}

// halted reports whether a process is stopped, has been sent SIGKILL, or has exited.
func halted(pid int) bool {
	s, err := procstat.StatusOf(pid)
	// An exiting process releases its memory before it becomes a zombie.
	return err != nil || !s.HasMemory || s.State == 'T' || s.State == 't' || s.Pending.Has(unix.SIGKILL)
}

// Guests returns the processes of the server's workloads, including frozen ones.
func (s *Server) Guests() ([]Guest, error) {
	pids, err := s.PIDs(Guests)
	var guests []Guest
	for _, pid := range pids {
		guests = append(guests, Guest{Server: s, PID: pid})
	}
	return guests, err
}

// MachineGuests returns the QEMU processes of the named machine on all servers, including frozen
// ones. It is much cheaper than calling [Server.Guests] for each server.
func (c *Cluster) MachineGuests(machine string) ([]Guest, error) {
	pids, err := allPIDs()
	var guests []Guest
	for _, pid := range pids {
		cmdline, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if !bytes.Contains(cmdline, []byte("\x00guest="+machine+"\x00")) {
			continue
		}
		if i := slices.IndexFunc(c.servers, func(s *Server) bool { return belongsTo(pid, s.Dir) }); i >= 0 {
			guests = append(guests, Guest{Server: c.servers[i], PID: pid})
		}
	}
	return guests, err
}

// belongsTo reports whether a process or one of its ancestors carries a server's marker.
func belongsTo(pid int, mark string) bool {
	p, ok := readProcess(pid, mark)
	return ok && (p.marked || belongsTo(p.parent, mark))
}
