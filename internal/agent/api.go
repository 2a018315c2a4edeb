package agent

import (
	"context"
	"net"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance"
)

// Load describes the jobs and guests that an agent is handling at one moment.
type Load struct {
	// Running is the number of jobs in progress. Waiting is the number of failed jobs that are
	// backing off before a retry.
	Running, Waiting int
	// Guests is the number of guests that are running on this server or have just exited.
	Guests int
	// Machines holds the IDs of the machines that this server should run or is still running.
	Machines []string
}

// Load returns the current load.
func (a *Agent) Load() Load {
	var l Load
	l.Machines, l.Guests = a.machines.Load()
	l.Running, l.Waiting = a.jobs.Count()
	return l
}

// Guest returns a machine's guest on this server, or machine.ErrNotHere.
func (a *Agent) Guest(machineID string) (hypervisor.Guest, error) { return a.machines.Guest(machineID) }

// Awaits returns nil if a guest on this server is waiting to receive a live migration from the
// given server.
func (a *Agent) Awaits(ctx context.Context, fromServerID, guestID string) error {
	return a.machines.Awaits(ctx, fromServerID, guestID)
}

// Connect attaches a volume on this server for a client other than a machine, such as `argon volume
// connect`. See volume.Reconciler.Connect.
func (a *Agent) Connect(ctx context.Context, volumeID string) (*volume.Connection, error) {
	return a.volumes.Connect(ctx, volumeID)
}

// Promise rules out a takeover of a volume for d. See volume.Reconciler.Promise.
func (a *Agent) Promise(ctx context.Context, volumeID string, d time.Duration) error {
	return a.volumes.Promise(ctx, volumeID, d)
}

// MemoryInUse returns the memory usage in bytes that the guest of a machine has reported, or 0.
func (a *Agent) MemoryInUse(m *catalogv1.Machine) uint64 { return a.machines.MemoryInUse(m) }

// Thawed sets the clock of a machine's guest after the supervisor has thawed the guest.
func (a *Agent) Thawed(machineID string) { a.machines.Thawed(machineID) }

// ReplicaFound records that a replica exists on this server, for example on a newly added disk.
func (a *Agent) ReplicaFound(volumeID string, replicaID uint32) {
	a.replicas.ReplicaFound(volumeID, replicaID)
}

// Leave prepares a graceful stop of the server. See shutdown.Coordinator.Leave.
func (a *Agent) Leave(ctx context.Context, timeout time.Duration) { a.shutdown.Leave(ctx, timeout) }

// Arrive records that the server has started. See shutdown.Coordinator.Arrive.
func (a *Agent) Arrive(ctx context.Context) error { return a.shutdown.Arrive(ctx) }

// AcceptStandby implements transport.Transport.Standby.
func (a *Agent) AcceptStandby(ctx context.Context, from, id string) (func(context.Context, net.Conn) error, error) {
	return a.machines.AcceptStandby(ctx, from, id)
}

// Protections returns the figures of the fault-tolerant machines that stream to a standby from this server, by machine ID.
func (a *Agent) Protections() map[string]faulttolerance.Stats { return a.machines.Protections() }
