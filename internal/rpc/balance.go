package rpc

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/placement/balance"
)

// mostMoves is how many moves are shown.
const mostMoves = 200

// ShowBalance shows how evenly full servers are, and what would be moved for that.
func (s clusterService) ShowBalance(ctx context.Context, _ *connect.Request[argonv1.ShowBalanceRequest]) (*connect.Response[argonv1.ShowBalanceResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	ledger := p.Ledgers.Of(st)
	loads := ledger.Loads()
	res := &argonv1.ShowBalanceResponse{
		Balance: st.Cluster.GetSettings().GetBalance(), Running: st.Cluster.GetBalancing(), Waits: balance.Waits(st, p.Now(), p.Lost()), Score: balance.Score(loads),
	}
	for _, l := range loads {
		if l.Runs || l.Keeps {
			res.Servers = append(res.Servers, &argonv1.BalanceServer{
				ServerName: l.Server.GetMeta().GetName(), Cpus: l.CPUs, Memory: l.Memory, Disk: l.Disk,
				CpusUsed: l.Busy, MemoryUsed: l.Resident, Network: l.Network,
			})
		}
	}
	for _, m := range balance.UnderWay(st) {
		move := moveView(st, m)
		move.UnderWay = true
		res.Moves = append(res.Moves, move)
	}
	moves, after := balance.Preview(ledger, balance.Options{Most: mostMoves, Replicas: true})
	var coming []balance.Move
	for _, m := range moves {
		move := moveView(st, m)
		if !balance.May(st) {
			move.Stays = "nothing moves by itself: see `argon cluster set --balance`"
		} else if m.Machine != nil {
			move.Stays = balance.Stays(st, m.Machine, p.Now())
		}
		if move.GetStays() == "" {
			coming = append(coming, m)
		}
		res.Moves = append(res.Moves, move)
	}
	res.ScoreAfter = after
	if left := balance.Left(st, coming, p.Now()); left > 0 {
		res.Left = durationpb.New(left)
	}
	return answer(res, nil)
}

func moveView(st *catalog.State, m balance.Move) *argonv1.BalanceMove {
	return &argonv1.BalanceMove{
		MachineName: m.Machine.GetMeta().GetName(), VolumeName: m.Volume.GetMeta().GetName(), ImageName: m.Image.GetMeta().GetName(),
		FromServerName: serverName(st, m.From), ToServerName: serverName(st, m.To), Gain: 100 * m.Worth, Bytes: m.Bytes,
	}
}

// RunBalance has all moved that is proposed, once.
func (s clusterService) RunBalance(ctx context.Context, _ *connect.Request[argonv1.RunBalanceRequest]) (*connect.Response[argonv1.RunBalanceResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	res := &argonv1.RunBalanceResponse{}
	for _, m := range balance.Find(p.Ledgers.Of(st), balance.Options{Most: mostMoves, Replicas: true}) {
		res.Moves = append(res.Moves, moveView(st, m))
	}
	if len(res.GetMoves()) == 0 {
		return answer(res, nil)
	}
	bounded, cancel := context.WithTimeout(ctx, catalogTimeout)
	defer cancel()
	if _, err := p.Store.ChangeCluster(bounded, func(c *argonv1.Cluster) { c.Balancing = timestamppb.New(p.Now()) }); err != nil {
		return nil, noMajority(ctx, err)
	}
	return answer(res, nil)
}
