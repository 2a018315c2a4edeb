package controller

import (
	"cmp"
	"fmt"
	"time"

	"github.com/tidwall/btree"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/placement/balance"
	"github.com/argon-cluster/argon/internal/control/workload"
)

// This file moves machines and replicas so that servers are evenly full. What is worth it says
// the package balance; here is when.

const (
	// balanceEvery is how often something more is looked for to move.
	balanceEvery = 5 * time.Second
	// movesOfServer is how many things are on their way from or to one server at once,
	// movesOfCluster how many in all: one for so many servers, two at least.
	movesOfServer  = 2
	movesOfCluster = 8
)

// balancer is what Balance keeps from one time to the next. A new leader does without it.
type balancer struct {
	// looked is when something was last looked for to move.
	looked time.Time
	search balance.Search
	pace   balance.Pace
	// asked is the order to move all once that the search is for.
	asked time.Time
	// measured are the servers with several disks that have told of them since they were last found even.
	measured btree.Set[string]
}

// Balance says what to move now so that servers are evenly full, as far as the cluster's
// settings let it move. Call it after a plan in which nothing was to be done.
func (p *Planner) Balance() []Action {
	if p.now.Before(p.balancer.looked.Add(balanceEvery)) || !balance.May(p.st) || balance.Waits(p.st, p.now, p.seen.Lost) != "" {
		return nil
	}
	p.balancer.looked, p.actions, p.subject = p.now, nil, catalog.Ref{Kind: catalog.KindCluster}
	most := max(2, p.st.Leases.Len()/movesOfCluster) - balance.Advancing(p.st, p.now)
	if asked := p.st.Cluster.GetRebalanceRequested().AsTime(); !asked.Equal(p.balancer.asked) {
		p.balancer.asked, p.balancer.search = asked, balance.Search{} // what it passed over may move now
	}
	if p.shift(most); len(p.actions) > 0 {
		return p.actions
	}
	set := p.st.Cluster.GetSettings()
	holds := balance.NewHolds(p.st, p.now)
	p.ledger.Settle()
	moves, even := p.balancer.search.Step(p.ledger.Fork(), balance.Options{
		Most: most, Replicas: true, Limits: balance.Limits{OfServer: movesOfServer, OfLink: record.LinkMoves(set)},
		Resting: p.balancer.pace.Resting(p.now, set.GetBalanceBytesPerSecond()),
		Stays:   holds.Stays,
	})
	for _, m := range moves {
		p.balancer.pace.Add(m)
		p.move(m)
	}
	if even && !holds.Soon && p.st.Cluster.GetRebalanceRequested() != nil {
		p.endBalancing()
	}
	return p.actions
}

// shift evens the disks of so many servers, by one replica each.
func (p *Planner) shift(most int) {
	for _, id := range p.balancer.measured.Keys() {
		if len(p.actions) >= most {
			return
		}
		switch s, known := placement.NextShift(p.st, id); {
		case !placement.Keeps(p.st, id) || known && s.Volume == nil:
			p.balancer.measured.Delete(id)
		case known && len(s.Volume.GetReplicas()) == int(s.Volume.GetDesiredReplicas()):
			p.moveReplica(s.Volume, s.Replica, id, s.To, "is fuller")
		}
	}
}

// move orders a move.
func (p *Planner) move(m balance.Move) {
	why := map[string]string{
		"zones": "is nearer to the others", "anti-affinity": "is further from those that it is to be apart from", "affinity": "runs those that it is to be with",
	}[m.Mends]
	switch {
	case m.Volume != nil:
		p.moveReplica(m.Volume, m.Replica, m.To, "", cmp.Or(why, "is fuller"))
		return
	case m.Image != nil:
		p.moveImage(m)
		return
	}
	next := proto.CloneOf(m.Machine)
	message := fmt.Sprintf("goes to server %s, which %s", p.name(m.To), cmp.Or(why, "is emptier"))
	if record.IsContainer(m.Machine) { // it can't go while it runs
		workload.OrderRestart(next.Assignment, p.now)
		next.Run.StartOn, next.Assignment.LastBalanced = m.To, timestamppb.New(p.now)
	} else {
		workload.OrderMigration(next.Assignment, catalog.NewID(), m.To, p.now, workload.MigrationTime)
	}
	p.putMachine(m.Machine, next, message, record.MachineEvent(next, argonv1.Severity_SEVERITY_INFO, "machine-moves", message))
}

// moveReplica asks for a new replica. Once it is in sync, the old one is spare (dropSurplus).
// disk is empty if the server is to choose; why is said of the old one's place.
func (p *Planner) moveReplica(v *argonv1.Volume, old *argonv1.Replica, serverID, disk, why string) {
	next := proto.CloneOf(v)
	for _, r := range next.GetReplicas() {
		r.Moving = r.GetId() == old.GetId()
	}
	id, from := p.addReplica(next, serverID), p.name(old.GetServerId())
	if disk != "" {
		next.Replicas[len(next.Replicas)-1].Disk, from = disk, "its disk "+record.DiskOf(old)
	}
	message := fmt.Sprintf("replica %d is made on server %s, and takes the place of the one on %s, which %s", id, p.name(serverID), from, why)
	p.ledger.PutVolume(next)
	p.act(Action{
		Why: fmt.Sprintf("volume %s: %s", next.GetMeta().GetName(), message), Put: []proto.Message{next},
		Events: []*argonv1.Event{record.VolumeEvent(next, argonv1.Severity_SEVERITY_INFO, "replica-moves", message)},
	})
}

// moveImage asks for another copy of an image. Once that is there, the old one goes (image).
func (p *Planner) moveImage(m balance.Move) {
	next := proto.CloneOf(m.Image)
	for _, c := range next.GetCopies() {
		c.Moving = c.GetServerId() == m.From
	}
	next.Copies = append(next.Copies, &argonv1.ImageCopy{ServerId: m.To, Since: timestamppb.New(p.now)})
	p.ledger.PutImage(next)
	message := fmt.Sprintf("its copy on server %s, which is fuller, goes to server %s", p.name(m.From), p.name(m.To))
	p.act(Action{
		Why: fmt.Sprintf("image %s: %s", next.GetMeta().GetName(), message), Put: []proto.Message{next},
		Events: []*argonv1.Event{record.ImageEvent(next, argonv1.Severity_SEVERITY_INFO, "image-moves", message)},
	})
}

// endBalancing notes that all that was to be moved once has been.
func (p *Planner) endBalancing() {
	p.act(Action{Why: "servers are as evenly full as they can be", Balanced: true})
}
