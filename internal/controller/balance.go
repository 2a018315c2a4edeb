package controller

import (
	"cmp"
	"fmt"
	"time"

	"github.com/tidwall/btree"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/balance"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file rebalances machines and replicas across servers. Package balance decides which moves
// are worthwhile; this file decides when to start them.

const (
	// balanceInterval is the time between searches for further moves.
	balanceInterval = 5 * time.Second
	// maxMovesPerServer limits the concurrent rebalancing moves from or to one server. The limit
	// for the whole cluster is one move for every serversPerMove servers, but never less than two
	// moves.
	maxMovesPerServer = 2
	serversPerMove    = 8
)

// balancer holds the state that Balance keeps between calls. A new leader starts without it.
type balancer struct {
	// lastSearch is the time of the last search for moves.
	lastSearch time.Time
	search     balance.Search
	pace       balance.Pace
	// requested is the timestamp of the one-time rebalance request that started the current search
	// for moves.
	requested time.Time
	// measured holds the servers whose disks need to be checked for uneven usage. A server with
	// several disks is added when it reports its disk usage. It is removed once its disks are found
	// to be balanced.
	measured btree.Set[string]
}

// Balance returns the rebalancing moves to start now, within the limits of the cluster settings.
// Call it only after a call to Plan has returned no actions.
func (p *Planner) Balance() (moves []Action) {
	p.about(quarantine.Loop("rebalancing"), func() { moves = p.balance() })
	return moves
}

func (p *Planner) balance() []Action {
	if p.now.Before(p.balancer.lastSearch.Add(balanceInterval)) || !balance.Enabled(p.st) ||
		balance.WaitReason(p.st, p.now, p.seen.Lost) != "" {
		return nil
	}
	p.balancer.lastSearch, p.actions = p.now, nil
	most := max(2, p.st.Leases.Len()/serversPerMove) - balance.Advancing(p.st, p.now)
	if asked := p.st.Cluster.GetRebalanceRequested().AsTime(); !asked.Equal(p.balancer.requested) {
		p.balancer.requested, p.balancer.search = asked, balance.Search{} // previously skipped objects may now be movable
	}
	if p.balanceDisks(most); len(p.actions) > 0 {
		return p.actions
	}
	set := p.st.Cluster.GetSettings()
	holds := balance.NewHolds(p.st, p.now)
	p.ledger.Settle()
	moves, even := p.balancer.search.Step(p.ledger.Fork(), balance.Options{
		MaxMoves: most, Replicas: true, Limits: balance.Limits{PerServer: maxMovesPerServer, PerLink: record.LinkMoves(set)},
		Throttled: p.balancer.pace.Throttled(p.now, set.GetBalanceBytesPerSecond()),
		Stays:     holds.Reason,
	})
	for _, m := range moves {
		if record.IsContainer(m.Machine) && p.preparesMove(m.Machine, m.To) {
			continue
		}
		p.balancer.pace.Add(m)
		p.move(m)
	}
	if even && !holds.Soon && p.st.Cluster.GetRebalanceRequested() != nil {
		p.act(Action{Why: "rebalancing complete", Balanced: true})
	}
	return p.actions
}

// balanceDisks moves replicas between the disks of a server. It starts at most one move per server.
// It stops once the plan has as many actions as the "most" argument allows.
func (p *Planner) balanceDisks(most int) {
	for _, id := range p.balancer.measured.Keys() {
		if len(p.actions) >= most {
			return
		}
		switch s, known := placement.NextDiskMove(p.st, id); {
		case !placement.CanStoreData(p.st, id) || known && s.Volume == nil:
			p.balancer.measured.Delete(id)
		case known && len(s.Volume.GetReplicas()) == int(s.Volume.GetDesiredReplicas()):
			p.moveReplica(s.Volume, s.Replica, id, s.To, "has higher usage")
		}
	}
}

// move plans the action that starts m.
func (p *Planner) move(m balance.Move) {
	why := map[string]string{
		"zones": "is closer to the other replicas", "anti-affinity": "satisfies anti-affinity", "affinity": "satisfies affinity",
	}[m.FixesRule]
	switch {
	case m.Volume != nil:
		p.moveReplica(m.Volume, m.Replica, m.To, "", cmp.Or(why, "has higher usage"))
		return
	case m.Image != nil:
		p.moveImage(m)
		return
	}
	next := proto.CloneOf(m.Machine)
	message := fmt.Sprintf("is moving to server %s, which %s", p.name(m.To), cmp.Or(why, "has lower usage"))
	if record.IsContainer(m.Machine) { // containers cannot be live-migrated
		workload.RequestRestart(next.Assignment, p.now)
		next.Run.StartOn, next.Assignment.LastBalanced = m.To, timestamppb.New(p.now)
	} else {
		workload.RequestMigration(next.Assignment, catalog.NewID(), m.To, p.now, workload.DefaultMigrationTimeout)
	}
	p.putMachine(m.Machine, next, message, record.MachineEvent(next, argonv1.Severity_SEVERITY_INFO, "machine-moving", message))
}

// moveReplica adds a replica on the given server to replace the replica "old". Once the new replica
// is in sync, the store removes the old one. If disk is empty, the server chooses the disk. The
// "why" argument says why the replica leaves its old location, such as "has higher usage". It
// becomes part of the event message.
func (p *Planner) moveReplica(v *catalogv1.Volume, old *argonv1.Replica, serverID, disk, why string) {
	next := proto.CloneOf(v)
	for _, r := range next.GetReplicas() {
		r.Moving = r.GetId() == old.GetId()
	}
	id, from := driver.AddReplica(next, serverID, p.now), p.name(old.GetServerId())
	if disk != "" {
		next.Replicas[len(next.Replicas)-1].Disk, from = disk, "disk "+record.DiskOf(old)
	}
	message := fmt.Sprintf("creating replica %d on server %s to replace the replica on %s, which %s", id, p.name(serverID), from, why)
	p.ledger.PutVolume(next)
	p.act(Action{
		Why: fmt.Sprintf("volume %s: %s", next.GetMeta().GetName(), message), Put: []proto.Message{next},
		Events: []*argonv1.Event{record.VolumeEvent(next, argonv1.Severity_SEVERITY_INFO, "replica-moving", message)},
	})
}

// moveImage starts moving a copy of an image, by adding a copy on the target server. Once the new
// copy is ready, Planner.image removes the old copy.
func (p *Planner) moveImage(m balance.Move) {
	next := proto.CloneOf(m.Image)
	for _, c := range next.GetCopies() {
		c.Moving = c.GetServerId() == m.From
	}
	next.Copies = append(next.Copies, &argonv1.ImageCopy{ServerId: m.To, Since: timestamppb.New(p.now)})
	p.ledger.PutImage(next)
	message := fmt.Sprintf("moving copy from server %s, which has higher usage, to server %s", p.name(m.From), p.name(m.To))
	p.act(Action{
		Why: fmt.Sprintf("image %s: %s", next.GetMeta().GetName(), message), Put: []proto.Message{next},
		Events: []*argonv1.Event{record.ImageEvent(next, argonv1.Severity_SEVERITY_INFO, "image-moving", message)},
	})
}
