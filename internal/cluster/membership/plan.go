package membership

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// This file plans changes to the set of voters, using pure functions. leader.go and manager.go
// execute the steps.

// planInput is the input of the voter planner.
type planInput struct {
	servers []candidate
	members []member
	// grace is how long a voter may be down before it is replaced.
	grace time.Duration
}

// candidate is a server that is or could become a voter.
type candidate struct {
	id, zone string
	// downFor is how long the server has been without a lease, or 0 if it has one.
	downFor time.Duration
	// ineligible is set if the server must not be a member of this etcd.
	ineligible bool
	// drained is set if the server is drained, which means that an operator may switch it off at
	// any time.
	drained bool
}

// member is a member of etcd.
type member struct {
	id uint64
	// server is the ID of the member's server, or empty if that server is no longer part of the
	// cluster.
	server string
	// learner is set if the member does not vote yet.
	learner bool
	// started is set once the etcd member has published its name. A member does so the first time
	// that it starts.
	started bool
	// moved is set if the server's address differs from the peer URL in etcd.
	moved bool
}

// voterStep is one change of etcd's membership. etcd allows only one at a time.
type voterStep struct {
	kind voterStepKind
	// server is the ID of the server to add to etcd. The "member" field identifies the etcd member
	// to promote or remove.
	server string
	member uint64
	reason string
}

type voterStepKind uint8

const (
	noStep voterStepKind = iota
	addLearner
	promote
	remove
	readdress
)

func (s voterStep) String() string {
	switch s.kind {
	case addLearner:
		return fmt.Sprintf("add %s (%s)", s.server, s.reason)
	case promote:
		return fmt.Sprintf("promote %x (%s)", s.member, s.reason)
	case remove:
		return fmt.Sprintf("remove %x (%s)", s.member, s.reason)
	case readdress:
		return fmt.Sprintf("update peer URL of %x (%s)", s.member, s.reason)
	}
	return "nothing"
}

// planVoters returns the next step towards the desired set of voters. It never returns a step after
// which the live voters would lack quorum.
//
// A new voter is first added as a learner, which does not count towards quorum until it has caught
// up. All learners are added before any is promoted. One reason is that etcd rejects new members
// for a while after a promotion. The other is that the number of voters should be even for as short
// a time as possible.
//
// A lost voter is removed before its replacement is added, because etcd rejects new members while a
// member is unreachable.
func planVoters(e planInput) voterStep {
	for _, step := range []func() voterStep{e.readdressing, e.dropLearner, e.removal, e.addition, e.promotion} {
		if s := step(); s.kind != noStep {
			return s
		}
	}
	return voterStep{}
}

// readdressing returns the step that updates the peer URL of an etcd member whose address has
// changed. This step comes first, because other steps may be waiting for that member.
func (e planInput) readdressing() voterStep {
	for _, m := range e.members {
		if m.moved {
			return voterStep{kind: readdress, member: m.id, server: m.server, reason: "server address changed"}
		}
	}
	return voterStep{}
}

// find returns the server with the given ID, or nil.
func (e planInput) find(id string) *candidate {
	i := slices.IndexFunc(e.servers, func(s candidate) bool { return s.id == id })
	if i < 0 {
		return nil
	}
	return &e.servers[i]
}

func (e planInput) alive(m member) bool {
	s := e.find(m.server)
	return s != nil && s.downFor == 0
}

// lost reports whether an etcd member should be replaced, because its server is not expected to
// return or is no longer allowed to be a member.
func (e planInput) lost(m member) bool {
	s := e.find(m.server)
	return s == nil || s.downFor >= e.grace || s.ineligible || s.drained && !m.learner && e.shouldReplaceDrained()
}

// hasSuccessor reports whether an undrained server could become a voter.
func (e planInput) hasSuccessor() bool {
	voters := e.voters()
	return slices.ContainsFunc(e.servers, func(s candidate) bool {
		return s.downFor == 0 && !s.ineligible && !s.drained &&
			!slices.ContainsFunc(voters, func(m member) bool { return m.server == s.id })
	})
}

// shouldReplaceDrained reports whether a voter on a drained server should be replaced. That is the
// case if quorum depends on drained servers and an undrained server can vote instead. To ensure
// that only one voter is replaced at a time, the cluster must also have the desired number of
// voters, and all of them must be alive.
func (e planInput) shouldReplaceDrained() bool {
	voters, staying := e.voters(), 0
	for _, m := range voters {
		if !e.alive(m) {
			return false
		}
		if !e.find(m.server).drained {
			staying++
		}
	}
	return staying <= len(voters)/2 && len(voters) == e.desiredVoters() && e.hasSuccessor()
}

// desiredVoters returns the number of voters that the cluster should have.
func (e planInput) desiredVoters() int {
	return record.VotersWanted(len(slices.DeleteFunc(slices.Clone(e.servers), func(s candidate) bool { return s.ineligible })))
}

func (e planInput) voters() []member {
	return slices.DeleteFunc(slices.Clone(e.members), func(m member) bool { return m.learner })
}

func (e planInput) learners() []member {
	return slices.DeleteFunc(slices.Clone(e.members), func(m member) bool { return !m.learner })
}

// dropLearner returns the step that removes an etcd learner that will not become a voter.
func (e planInput) dropLearner() voterStep {
	for _, m := range e.learners() {
		switch {
		case e.lost(m), !e.alive(m) && !m.started:
			return voterStep{kind: remove, member: m.id, reason: "learner's server is lost"}
		case e.missing() <= 0:
			return voterStep{kind: remove, member: m.id, reason: "no more voters are needed"}
		}
	}
	return voterStep{}
}

// promotion returns the step that promotes an etcd learner to a voter. etcd rejects the promotion
// until the learner has caught up.
func (e planInput) promotion() voterStep {
	for _, m := range e.learners() {
		if m.started && e.alive(m) {
			return voterStep{kind: promote, member: m.id, reason: "learner has started"}
		}
	}
	return voterStep{}
}

// retainedVoters returns the voters that do not need to be replaced (see planInput.lost).
func (e planInput) retainedVoters() []member {
	return slices.DeleteFunc(e.voters(), e.lost)
}

// missing returns the number of additional voters that are needed.
func (e planInput) missing() int {
	return e.desiredVoters() - len(e.retainedVoters())
}

// removal returns the step that removes a voter. A voter is removed if its server has left the
// cluster, or if there are too many voters. A voter that is not expected to return is also removed,
// provided that another server can replace it.
func (e planInput) removal() voterStep {
	voters := e.voters()
	slices.SortFunc(voters, e.worstFirst)
	worst := voters[0]
	var why string
	switch {
	case e.find(worst.server) == nil:
		why = "server was removed"
	case len(voters) > e.desiredVoters():
		why = "more voters than needed"
	case e.lost(worst) && e.best() != nil:
		why = "server is lost and can be replaced"
	default:
		return voterStep{}
	}
	if !e.hasQuorumWithout(worst) {
		return voterStep{}
	}
	return voterStep{kind: remove, member: worst.id, reason: why}
}

func (e planInput) worstFirst(a, b member) int {
	rank := func(m member) int {
		switch {
		case e.find(m.server) == nil:
			return 0
		case e.lost(m):
			return 1
		case !e.alive(m):
			return 2
		case e.find(m.server).drained:
			return 3
		}
		return 4
	}
	return cmp.Or(
		cmp.Compare(rank(a), rank(b)),
		cmp.Compare(e.crowding(b.server), e.crowding(a.server)),
		// Prefer to remove the newest server, so that the cluster's original server stays a voter.
		cmp.Compare(b.server, a.server),
	)
}

// crowding measures how many voters and learners are in the same zone as the given server,
// including the enclosing zones.
func (e planInput) crowding(server string) uint64 {
	s := e.find(server)
	if s == nil {
		return 0
	}
	var zones []string
	for _, m := range e.members {
		if other := e.find(m.server); other != nil {
			zones = append(zones, other.zone)
		}
	}
	return record.Crowding(s.zone, zones)
}

// hasQuorumWithout reports whether the live voters would have quorum after the removal of the given
// voter.
func (e planInput) hasQuorumWithout(without member) bool {
	alive, all := 0, 0
	for _, m := range e.voters() {
		if m.id == without.id {
			continue
		}
		all++
		if e.alive(m) {
			alive++
		}
	}
	return alive > all/2
}

// addition returns the step that adds an etcd learner, if the cluster has too few voters.
func (e planInput) addition() voterStep {
	learners := len(e.learners())
	best := e.best()
	// The canGrow check avoids adding a second voter when no third can follow, because two voters
	// are less available than one.
	if best == nil || learners >= min(e.missing(), etcd.MaxLearners) || !e.canGrow() {
		return voterStep{}
	}
	return voterStep{
		kind: addLearner, server: best.id,
		reason: fmt.Sprintf("have %d of %d voters", len(e.retainedVoters()), e.desiredVoters()),
	}
}

// best returns the server that should become the next voter, or nil if no server can vote. It
// prefers undrained servers. Among those, it prefers the zone with the fewest voters, and then the
// oldest server.
func (e planInput) best() *candidate {
	var best *candidate
	for i, s := range e.servers {
		member := slices.ContainsFunc(e.members, func(m member) bool { return m.server == s.id })
		if member || s.downFor > 0 || s.ineligible {
			continue
		}
		if best != nil && best.drained != s.drained {
			if best.drained {
				best = &e.servers[i]
			}
		} else if best == nil || cmp.Or(cmp.Compare(e.crowding(s.id), e.crowding(best.id)), cmp.Compare(s.id, best.id)) < 0 {
			best = &e.servers[i]
		}
	}
	return best
}

// canGrow reports whether the cluster has enough servers to raise the number of voters to a larger
// odd number. It counts the servers that are alive or are already voters.
func (e planInput) canGrow() bool {
	n := 0
	for _, s := range e.servers {
		stands := slices.ContainsFunc(e.retainedVoters(), func(m member) bool { return m.server == s.id })
		if stands || s.downFor == 0 && !s.ineligible {
			n++
		}
	}
	return record.VotersWanted(n) > len(e.retainedVoters())
}
