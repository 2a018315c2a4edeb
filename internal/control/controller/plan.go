package controller

import (
	"cmp"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// Action is a change of the catalog that holds together: all of its records
// change or none.
type Action struct {
	// Why says in one line what changes, for the log.
	Why string
	// Create are new records.
	Create []proto.Message
	// Put and Delete are records at the revision they were planned from.
	Put, Delete []proto.Message
	// ClearStatus is a volume whose status is to be forgotten.
	ClearStatus string
	// ClearUsage is a server whose measurements are to be forgotten.
	ClearUsage string
	// Balanced: all that was to be moved once has been (Cluster.balancing).
	Balanced bool
	// Events are told once the change is made.
	Events []*argonv1.Event
	// OnlyNews: an action that changes nothing and tells its event only if
	// the newest one about the same subject says something else.
	OnlyNews bool

	// subject is the record that it was planned for.
	subject catalog.Ref
}

func leaseTime(st *catalog.State) time.Duration {
	return record.Lease(st.Cluster.GetSettings())
}

func (p *Planner) grace() time.Duration {
	return record.ReplicaGrace(p.st.Cluster.GetSettings())
}

// due reports whether it is time for what is done at an interval and was last
// done at an instant of a record. That instant may be of a clock that was
// wrong: one that lies further ahead than the interval says nothing.
func (p *Planner) due(last *timestamppb.Timestamp, every time.Duration) bool {
	passed := p.now.Sub(last.AsTime())
	if passed >= every || -passed > every {
		return true
	}
	p.at(last.AsTime().Add(every))
	return false
}

// checkpointFor reports whether a checkpoint has been in its state for so long.
func (p *Planner) checkpointFor(c *argonv1.Checkpoint, limit time.Duration) bool {
	left := limit - p.seen.checkpointIs(c, p.now)
	if left > 0 {
		p.at(p.now.Add(left))
	}
	return left <= 0
}

// lost reports whether a server's workloads must be taken over. What is on a
// server that was removed must be, too.
func (p *Planner) lost(serverID string) bool {
	_, lost := p.seen.Lost[serverID]
	return lost || p.st.Servers.Get(serverID) == nil
}

// written off: lost for so long that what it keeps is made anew elsewhere.
func (p *Planner) writtenOff(serverID string) bool {
	if p.st.Servers.Get(serverID) == nil {
		return true
	}
	since, lost := p.seen.Lost[serverID]
	if !lost {
		return false
	}
	end := since.Add(p.grace())
	if p.now.Before(end) {
		p.at(end)
		return false
	}
	return true
}

// usage clears what a server measured that is not part of the cluster any more, and notes who may
// have uneven disks.
func (p *Planner) usage(u *argonv1.Usage) {
	serverID := p.subject.ID
	if len(u.GetDisks()) > 1 {
		p.balancer.measured.Insert(serverID)
	}
	if p.st.Servers.Get(serverID) == nil {
		p.act(Action{Why: "the measurements of a server that was removed are cleared", ClearUsage: serverID})
	}
}

// name is what users call a server.
func (p *Planner) name(serverID string) string {
	return cmp.Or(p.st.Servers.Get(serverID).GetMeta().GetName(), serverID)
}

// server tells of servers that went or came back.
func (p *Planner) server(s *argonv1.Server) {
	id := s.GetMeta().GetId()
	tell := func(reason, message string, severity argonv1.Severity) {
		p.act(Action{Why: message, OnlyNews: true, Events: []*argonv1.Event{record.ServerEvent(s, severity, reason, message)}})
	}
	switch {
	case p.lost(id) && !p.told[id]:
		tell("server-lost", "server "+p.name(id)+" is lost: its lease has ended", argonv1.Severity_SEVERITY_ERROR)
	case p.told[id] && placement.Alive(p.st, id):
		tell("server-returned", "server "+p.name(id)+" is back", argonv1.Severity_SEVERITY_INFO)
	}
}
