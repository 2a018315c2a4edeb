package fence

import (
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/network"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/supervisor"
)

// This file contains the pure functions that decide which guests may run without a lease.

// guest is a process of the supervisor that runs a machine.
type guest struct {
	supervisor.Guest
	machineID string
	epoch     uint64
	// name is the machine's name when the guest was listed, or empty if the view lacked the machine.
	name string
}

// assigned returns the guest's machine if the guest belongs to the machine's current assignment on
// the given server, and nil otherwise.
func (g guest) assigned(st *catalog.State, serverID string) *catalogv1.Machine {
	if m := st.Machines.Get(g.machineID); reconcile.AssignedTo(m, serverID) && m.GetAssignment().GetEpoch() == g.epoch {
		return m
	}
	return nil
}

// mayResume reports whether the catalog still expects the guest on the given server, either to run
// its machine or to receive it in a live migration.
func (g guest) mayResume(st *catalog.State, serverID string) bool {
	m := st.Machines.Get(g.machineID)
	return g.assigned(st, serverID) != nil || reconcile.MigratesTo(m, serverID) && m.GetAssignment().GetMigration().GetEpoch() == g.epoch
}

// serverFlag is the key of Server.unfenced in grounds.flags. The key of Assignment.unfenced is the
// guest's ID.
const serverFlag = ""

// grounds holds this daemon's evidence that guests cannot be taken over.
type grounds struct {
	// promised maps a guest's ID to the time until which the replicas of all its volumes refuse a
	// takeover.
	promised map[string]time.Duration
	// flags is true for an unfenced flag once this daemon has written it, and false once this daemon
	// has begun to clear it. Seeing a flag in the view is not enough, because a request that clears
	// it may still be in flight. A successful write changes the record's revision, which makes any
	// such request fail.
	flags map[string]bool
}

// permit returns until when a guest may run, and its floating IPs may answer, without a lease.
//
// An exemption depends on the flag, and not on the pause or the policy that caused the flag. A server
// that reconnects after a pause has ended therefore keeps its guests running until it has a lease.
func (e grounds) permit(st *catalog.State, serverID string, g guest) network.Permit {
	m := g.assigned(st, serverID)
	switch {
	case m == nil:
		return network.Permit{}
	case st.Servers.Get(serverID).GetUnfenced() && e.flagProtects(serverFlag, g),
		m.GetAssignment().GetUnfenced() && e.flagProtects(g.ID, g):
		return network.Permit{Link: boottime.Forever, FloatingIPs: boottime.Forever}
	case stateless(st, m):
		return network.Permit{Link: boottime.Forever}
	}
	return network.Permit{Link: e.promised[g.ID], FloatingIPs: e.promised[g.ID]}
}

// flagProtects reports whether an unfenced flag that the view shows rules out a takeover of g. A
// flag cannot protect a guest whose lease lapsed before it was exempted, because the takeover may
// already have happened. Until this daemon has written the flag, it keeps the exemptions that the
// previous daemon gave.
func (e grounds) flagProtects(key string, g guest) bool {
	exempt := g.Permit == boottime.Forever
	written, known := e.flags[key]
	if !known {
		return exempt
	}
	return written && (exempt || g.Lapsed == 0)
}

// suspendsFencing reports whether a server should not fence any of its guests, because high
// availability is paused or because there is no other server that could take over.
func suspendsFencing(st *catalog.State, hasGuests bool) bool {
	return st.Cluster.GetHaPaused() != nil || st.Servers.Len() == 1 && hasGuests
}

// stateless reports whether m is an app instance that does no harm if its replacement starts while
// it is still running. An instance on a bridged network does harm, because both would answer for one
// IP address on the physical network.
func stateless(st *catalog.State, m *catalogv1.Machine) bool {
	bridged := func(nic *argonv1.NetworkInterface) bool {
		return st.Networks.Get(nic.GetNetworkId()).GetSpec().GetOverlay() == nil
	}
	return m.GetInstanceOf().GetConcurrent() && m.GetInstanceOf().GetRun() == 0 &&
		len(m.GetSpec().GetVolumeIds()) == 0 && !slices.ContainsFunc(m.GetSpec().GetNetworks(), bridged)
}
