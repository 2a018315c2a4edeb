package controller

import (
	"cmp"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Action is an atomic change to the catalog: either all of its records change or none does.
type Action struct {
	// Why is a one-line description of the change, for the log.
	Why string
	// Create lists new records.
	Create []proto.Message
	// Put and Delete list the records to write and to delete. Each record carries the revision that
	// the planner read.
	Put, Delete []proto.Message
	// Touch lists records to write unchanged, so that the action conflicts with their removal. Several
	// actions in a transaction may touch the same record.
	Touch []proto.Message
	// ClearStatus is the ID of a volume whose status should be deleted.
	ClearStatus string
	// ClearUsage is the ID of a server whose usage record should be deleted.
	ClearUsage string
	// Balanced marks the one-time rebalance request (Cluster.RebalanceRequested) as complete.
	Balanced bool
	// Events are emitted after the change is committed.
	Events []*argonv1.Event
	// EventOnly marks an action that changes no record. Its event is emitted only if the latest
	// event about the same subject has a different reason.
	EventOnly bool

	// subject is the record for which the action was planned.
	subject catalog.Ref
	// replaced is the former record of an instance in Put whose addresses may have changed.
	replaced *catalogv1.Machine
	// base is the state that the plan began with.
	base *catalog.State
	// untracked is set if the planner does not track all inputs of the action, and leaves some cases to the periodic check.
	untracked bool
	// serialize is set if the action needs catalog.Txn.Serialize.
	serialize bool
	// lostServers holds the servers that must still be lost when the action is committed.
	lostServers lostServers
}

func leaseTime(st *catalog.State) time.Duration {
	return record.Lease(st.Cluster.GetSettings())
}

// due reports whether periodic work is due again. The "last" argument is the recorded time of the
// last run, and "every" is the interval. A recorded time that is more than one interval in the
// future must come from a wrong clock, and is ignored.
func (p *Planner) due(last *timestamppb.Timestamp, every time.Duration) bool {
	passed := p.now.Sub(last.AsTime())
	if passed >= every || -passed > every {
		return true
	}
	p.at(last.AsTime().Add(every))
	return false
}

// checkpointStateOlderThan reports whether a checkpoint has been in its current state for at least
// limit.
func (p *Planner) checkpointStateOlderThan(c *catalogv1.Checkpoint, limit time.Duration) bool {
	return p.elapsed(limit - p.seen.checkpointStateAge(c, p.now))
}

// statusOlderThan reports whether an instance has had its current status for at least limit.
func (p *Planner) statusOlderThan(m *catalogv1.Machine, limit time.Duration) bool {
	return p.elapsed(limit - p.seen.statusAge(m, p.now))
}

// elapsed reports whether no time is left. Otherwise it schedules a plan for the end of that time.
func (p *Planner) elapsed(left time.Duration) bool {
	if left > 0 {
		p.at(p.now.Add(left))
	}
	return left <= 0
}

// lost reports whether a server's workloads must be taken over. This includes servers that have
// been removed. If the server is lost, the actions that are subsequently planned for the current
// record are committed only while that remains true.
func (p *Planner) lost(serverID string) bool {
	if !p.appearsLost(serverID) {
		return false
	}
	p.assumed.add(serverID, p.st.Servers.Get(serverID).GetMeta().GetRevision())
	return true
}

// appearsLost is like lost, for decisions that are harmless if the server has just returned.
func (p *Planner) appearsLost(serverID string) bool {
	_, lost := p.seen.Lost[serverID]
	return lost || p.st.Servers.Get(serverID) == nil
}

// lostPastGrace reports whether a server has been lost for longer than the grace period. After that
// period, the server's data is replicated to other servers.
func (p *Planner) lostPastGrace(serverID string) bool {
	if p.st.Servers.Get(serverID) == nil {
		return true
	}
	since, lost := p.seen.Lost[serverID]
	return lost && p.elapsed(record.ReplicaGrace(p.st.Cluster.GetSettings())-p.now.Sub(since))
}

// usage handles a server's usage record. If the server has been removed, it plans the deletion of
// the record. If the server has several disks, it marks the server to be checked for uneven disk
// usage.
func (p *Planner) usage(u *argonv1.Usage) {
	serverID := p.subject.ID
	if len(u.GetDisks()) > 1 {
		p.balancer.measured.Insert(serverID)
	}
	if p.st.Servers.Get(serverID) == nil {
		p.act(Action{Why: "clear usage of removed server", ClearUsage: serverID})
	}
}

// name returns a server's name, or its ID if the server is unknown.
func (p *Planner) name(serverID string) string {
	return cmp.Or(p.st.Servers.Get(serverID).GetMeta().GetName(), serverID)
}

// server emits an event when a server is lost or returns.
func (p *Planner) server(s *argonv1.Server) {
	id := s.GetMeta().GetId()
	emit := func(reason, message string, severity argonv1.Severity) {
		p.act(Action{Why: message, EventOnly: true, Events: []*argonv1.Event{record.ServerEvent(s, severity, reason, message)}})
	}
	switch {
	case p.appearsLost(id) && !p.reportedLost[id]:
		emit("server-lost", "server "+p.name(id)+" is lost: its lease expired", argonv1.Severity_SEVERITY_ERROR)
	case p.reportedLost[id] && placement.Alive(p.st, id):
		emit("server-returned", "server "+p.name(id)+" is back", argonv1.Severity_SEVERITY_INFO)
	}
}
