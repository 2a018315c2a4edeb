package rpc

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
)

const maxParallel = 64

// DrainServer answers once it is recorded that the server is to be emptied. Asked
// again it changes how.
func (s serverService) DrainServer(ctx context.Context, req *connect.Request[argonv1.DrainServerRequest]) (*connect.Response[argonv1.DrainServerResponse], error) {
	parallel := req.Msg.GetParallel()
	if parallel == 0 {
		parallel = record.DefaultParallel
	}
	if parallel > maxParallel {
		return nil, invalid("server %s: %d machines moved at once: at most %d", req.Msg.GetName(), parallel, maxParallel)
	}
	view, err := s.changeServer(ctx, req.Msg, "server-drained", "is drained: machines leave it, nothing is placed on it", func(st *catalog.State, server *argonv1.Server) error {
		drain := &argonv1.Drain{Since: server.GetDrain().GetSince(), Evacuate: req.Msg.GetEvacuate(), Parallel: parallel, AllowDowntime: req.Msg.GetAllowDowntime()}
		if drain.Since == nil {
			p, err := s.parts()
			if err != nil {
				return err
			}
			drain.Since = timestamppb.New(p.Now())
		}
		server.Drain = drain
		return cmp.Or(mayDrain(st, server), refuseDowntime(st, server))
	})
	return answer(&argonv1.DrainServerResponse{Server: view}, err)
}

// ActivateServer answers once it is recorded. Machines do not come back by
// themselves.
func (s serverService) ActivateServer(ctx context.Context, req *connect.Request[argonv1.ActivateServerRequest]) (*connect.Response[argonv1.ActivateServerResponse], error) {
	view, err := s.changeServer(ctx, req.Msg, "server-activated", "takes machines and replicas again", func(_ *catalog.State, server *argonv1.Server) error {
		server.Drain = nil
		return nil
	})
	return answer(&argonv1.ActivateServerResponse{Server: view}, err)
}

// changeServer changes a server's record, and tells of it if it did; without a reason it is
// no news.
func (s serverService) changeServer(ctx context.Context, req ofRecord, reason, message string, change func(*catalog.State, *argonv1.Server) error) (*argonv1.ServerView, error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	name, changed := req.GetName(), false
	st, err := p.changed(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := byName(&st.Servers, name)
		if !ok {
			return notFound("server", name)
		}
		if err := unchanged("server", old.GetMeta(), req); err != nil {
			return err
		}
		next := proto.CloneOf(old)
		if err := change(st, next); err != nil {
			return err
		}
		if changed = !proto.Equal(old, next); changed {
			p.sign(ctx, st, next.GetMeta())
			txn.Put(next)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	server, ok := byName(&st.Servers, name)
	if !ok {
		return nil, notFound("server", name)
	}
	if changed && reason != "" {
		p.tell(ctx, argonv1.Severity_SEVERITY_INFO, "server", server.GetMeta().GetId(), name, reason, message)
	}
	return serverView(st, server), nil
}

// mayDrain refuses to drain a server when what is on it could go nowhere. next is
// the server as it would be.
func mayDrain(st *catalog.State, next *argonv1.Server) error {
	id, name := next.GetMeta().GetId(), next.GetMeta().GetName()
	if next.GetWitness() {
		return failure(reasonUnsuitable, "%s is a witness: it has nothing to be drained of", resource{"server", name})
	}
	others := slices.ContainsFunc(sorted(&st.Servers), func(o *argonv1.Server) bool {
		return o.GetMeta().GetId() != id && record.Runs(o)
	})
	if !others {
		return failure(reasonUnsuitable, "%s is the last one that takes machines and replicas: activate or add another first", resource{"server", name})
	}
	if !next.GetDrain().GetEvacuate() {
		return nil
	}
	after := st.Clone()
	after.Servers.Put(id, next)
	var stuck, local []string
	for _, v := range inOrder(st.VolumesOn(id)) {
		switch {
		case v.GetRemoving():
		case record.Local(v):
			local = append(local, v.GetMeta().GetName())
		case onlyInSync(st, v, id) && !copyFits(after, v):
			stuck = append(stuck, v.GetMeta().GetName())
		}
	}
	if len(local) > 0 {
		return failure(reasonUnsuitable, "%s can't be evacuated: %s, and can't leave it: remove what is not needed, or drain it without --evacuate",
			resource{"server", name}, isLocal(local))
	}
	if len(stuck) > 0 {
		return failure(reasonWouldLoseData, "%s keeps the only replica in sync of %s, and no other server has room for one: add disk, or a server", resource{"server", name}, some("volume", stuck))
	}
	return nil
}

// refuseDowntime refuses a drain that could never complete, because switching the server off would cost
// quorum or data availability however long the drain waits. next is the server with its drain set.
func refuseDowntime(st *catalog.State, next *argonv1.Server) error {
	drain := next.GetDrain()
	var lasting []string
	advice := "add --allow-downtime to drain it anyway"
	for _, risk := range placement.ShutdownRisks(st, next.GetMeta().GetId()) {
		if risk.Temporary || drain.GetAllowDowntime() || risk.Data && drain.GetEvacuate() {
			continue
		}
		if lasting = append(lasting, risk.Text); risk.Data {
			advice = "restore or add replicas, move the data with --evacuate, or add --allow-downtime"
		}
	}
	if len(lasting) == 0 {
		return nil
	}
	const shown = 3
	if more := len(lasting) - shown; more > 0 {
		lasting = append(lasting[:shown], fmt.Sprintf("%d more (see `argon server show`)", more))
	}
	return failure(reasonInUse, "%s cannot be switched off safely: %s; %s", resource{"server", next.GetMeta().GetName()}, strings.Join(lasting, "; "), advice)
}

// shutdownWaits lists what, apart from workloads, keeps a drained server from being switched off.
func shutdownWaits(st *catalog.State, s *argonv1.Server) (waits []string) {
	id, drain := s.GetMeta().GetId(), s.GetDrain()
	for _, risk := range placement.ShutdownRisks(st, id) {
		evacuated := risk.Data && drain.GetEvacuate() // the evacuation is listed instead
		if !evacuated && (risk.Temporary || !drain.GetAllowDowntime()) {
			waits = append(waits, risk.Text)
		}
	}
	for _, v := range inOrder(st.VolumesOn(id)) {
		if connected(st, v) && v.GetAttachment().GetServerId() == id && !drain.GetAllowDowntime() {
			waits = append(waits, fmt.Sprintf("volume %s is in use on this server by `argon volume connect`, an export or an import", v.GetMeta().GetName()))
		}
	}
	return waits
}

func isLocal(volumes []string) string {
	if len(volumes) == 1 {
		return some("volume", volumes) + " is local to it"
	}
	return some("volume", volumes) + " are local to it"
}

// copyFits reports whether another server has, or could get, a replica of a volume.
func copyFits(st *catalog.State, v *argonv1.Volume) bool {
	for _, r := range v.GetReplicas() {
		if s := st.Servers.Get(r.GetServerId()); s != nil && s.GetDrain() == nil && !record.BeingRemoved(r) && placement.Alive(st, r.GetServerId()) {
			return true // it is being copied to
		}
	}
	found, _ := placement.PlaceReplicas(st, placement.More(st, v, 1))
	return len(found) > 0
}

// draining lists what a drain still waits for. When it is empty, the server can be switched off.
func draining(st *catalog.State, s *argonv1.Server) []string {
	if s.GetDrain() == nil {
		return nil
	}
	id := s.GetMeta().GetId()
	var left []string
	ledger := placement.NewLedger(st)
	for _, m := range inOrder(st.MachinesOn(id)) {
		if m.GetAssignment().GetServerId() == id {
			left = append(left, fmt.Sprintf("machine %s %s", m.GetMeta().GetName(), machineWaits(ledger, s, m)))
		}
	}
	left = append(left, shutdownWaits(st, s)...)
	if !s.GetDrain().GetEvacuate() {
		return left
	}
	for _, v := range inOrder(st.VolumesOn(id)) {
		for _, r := range v.GetReplicas() {
			if r.GetServerId() == id {
				left = append(left, fmt.Sprintf("replica of volume %s %s", v.GetMeta().GetName(), replicaWaits(st, v, r)))
			}
		}
	}
	for _, i := range inOrder(st.ImagesOn(id)) {
		left = append(left, fmt.Sprintf("copy of image %s", i.GetMeta().GetName()))
	}
	return left
}

// machineWaits says what keeps a machine on a drained server.
func machineWaits(l *placement.Ledger, s *argonv1.Server, m *argonv1.Machine) string {
	switch {
	case m.GetAssignment().GetMigration() != nil:
		return "is on its way, and runs"
	case m.GetAssignment().GetMove() != nil:
		return "is on its way"
	case workload.ToldToStay(s, m.GetAssignment()):
		return "stays: its migration was cancelled"
	}
	if _, err := machines.Place(l, m); err != nil {
		return "stays: " + err.Error()
	}
	return "waits for its turn"
}

// replicaWaits says what keeps a replica from leaving.
func replicaWaits(st *catalog.State, v *argonv1.Volume, r *argonv1.Replica) string {
	if record.BeingRemoved(r) {
		return "is being deleted"
	}
	good := 0
	var copying []string
	for _, o := range v.GetReplicas() {
		switch s := st.Servers.Get(o.GetServerId()); {
		case o == r || s.GetDrain().GetEvacuate():
		case record.InSync(o) && placement.Alive(st, o.GetServerId()):
			good++
		case o.GetState() == creating || o.GetState() == outOfSync:
			copying = append(copying, serverName(st, o.GetServerId()))
		}
	}
	switch {
	case good >= int(v.GetDesiredReplicas()):
		return "is about to leave"
	case len(copying) > 0:
		return "waits for the one on " + strings.Join(copying, ", ")
	}
	return "waits for a server that has room for another; to shrink the cluster, lower its replica count with `argon volume set --replicas`"
}

// removalRisks says what the removal of a server by force would cost.
func removalCosts(st *catalog.State, s *argonv1.Server) []string {
	id := s.GetMeta().GetId()
	var costs, moved, lost, fewer []string
	local := map[string]bool{}
	for v := range st.VolumesOn(id) {
		if record.Home(v) != id {
			continue
		}
		for m := range st.MachinesOf(v.GetMeta().GetId()) {
			local[m.GetMeta().GetName()] = true
		}
	}
	tied := slices.Sorted(maps.Keys(local))
	for _, m := range inOrder(st.MachinesOn(id)) {
		if m.GetAssignment().GetServerId() == id && !local[m.GetMeta().GetName()] {
			moved = append(moved, m.GetMeta().GetName())
		}
	}
	for _, v := range inOrder(st.VolumesOn(id)) {
		if v.GetRemoving() || !slices.Contains(record.ReplicaServers(v), id) {
			continue
		}
		if onlyInSync(st, v, id) {
			lost = append(lost, v.GetMeta().GetName())
		} else {
			fewer = append(fewer, v.GetMeta().GetName())
		}
	}
	if len(lost) > 0 {
		costs = append(costs, "lost for good, as no other replica is in sync: "+some("volume", lost))
	}
	if images := onlyCopies(st, id); len(images) > 0 {
		costs = append(costs, "lost for good, as no other server has a copy: "+some("image", images))
	}
	if len(tied) > 0 {
		costs = append(costs, "started nowhere again, as their local disks are lost: "+some("machine", tied))
	}
	if len(moved) > 0 {
		costs = append(costs, "started again elsewhere, where its disks are left: "+some("machine", moved))
	}
	if len(fewer) > 0 {
		costs = append(costs, "copied anew from the other replicas: "+some("volume", fewer))
	}
	return costs
}
