package clusters

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/balance"
)

// maxListedMoves limits the number of moves in a response.
const maxListedMoves = 200

// ShowBalance reports the load of each server and the moves that would even it out.
func (s Service) ShowBalance(ctx context.Context, req *argonv1.ShowBalanceRequest) (*argonv1.ShowBalanceResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	running, now := st.Cluster.GetRebalanceRequested(), s.Env.Now()
	if req.GetAssumeRequested() {
		st = withRebalanceRequested(st, now)
	}
	ledger := s.Env.Ledgers.Of(st)
	loads := ledger.Loads()
	res := &argonv1.ShowBalanceResponse{
		Balance: st.Cluster.GetSettings().GetBalance(), Running: running,
		BlockedReason: balance.WaitReason(st, now, s.Env.Lost()), Score: balance.Score(loads),
	}
	for _, l := range loads {
		if l.Runs || l.Keeps {
			res.Servers = append(res.Servers, &argonv1.BalanceServer{
				ServerName: l.Server.GetMeta().GetName(), Cpus: l.CPUs, Memory: l.Memory, Disk: l.Disk,
				CpusUsed: l.Busy, MemoryUsed: l.Resident, Network: l.Network, DiskAllocated: l.Promised,
			})
		}
	}
	for _, m := range balance.InFlight(st) {
		move := moveView(st, m)
		move.InProgress = true
		res.Moves = append(res.Moves, move)
	}
	// Forecast three rounds of moves. The first holds the automatic moves. The second holds the
	// moves that an explicit rebalance request would add. The third holds the moves that would
	// follow if every machine were allowed to move.
	automatic, requested := balance.NewHolds(st, now), balance.NewHolds(withRebalanceRequested(st, now), now)
	first := balance.Options{Replicas: true, Stays: automatic.Reason}
	if !balance.Enabled(st) {
		first = balance.Options{Stays: func(*catalogv1.Machine) string { return skipDisabled }}
	}
	moves, scores := balance.Forecast(ledger, maxListedMoves, first,
		balance.Options{Replicas: true, Stays: requested.Reason}, balance.Options{})
	// whether the remaining moves are only proposals: rebalancing is off, or an earlier machine move was skipped
	proposed := !balance.Enabled(st)
	for round, list := range moves {
		for _, m := range list {
			move := moveView(st, m)
			if round > 0 && m.Machine != nil {
				move.SkipReason = cmp.Or(requested.Reason(m.Machine), first.Stays(m.Machine))
			}
			if move.GetSkipReason() != "" {
				proposed = true
			} else if proposed {
				move.SkipReason = skipProposed
			}
			move.Hints = resource.Actionable(skipHint(move.GetSkipReason()))
			res.Moves = append(res.Moves, move)
		}
	}
	res.ScoreAfter = scores[1]
	if left := balance.TimeRemaining(st, moves[0], now); left > 0 {
		res.RemainingTime = durationpb.New(left)
	}
	return res, nil
}

// These are reasons to skip a move, in addition to those of [balance.HoldReason].
const (
	skipDisabled = "automatic rebalancing is disabled"
	skipProposed = "proposed only"
)

// skipHint takes the reason why a rebalancing move is skipped, and returns it together with a
// suggested action. It returns nil if there is no action to suggest.
func skipHint(reason string) *argonv1.Hint {
	switch reason {
	case skipDisabled:
		return record.Hint(reason, resource.RemedyWith(resource.ActionUpdate, "cluster", "", "balance"))
	case balance.HoldProposed:
		return record.Hint(reason, resource.RemedyWith(resource.ActionUpdate, "cluster", "", "balance-auto"))
	case skipProposed:
		return record.Hint(reason, resource.Remedy(resource.ActionRebalance, "cluster", ""))
	}
	return nil
}

// withRebalanceRequested returns a copy of st in which a one-time rebalance has been requested.
func withRebalanceRequested(st *catalog.State, now time.Time) *catalog.State {
	next := st.Clone()
	next.Cluster = proto.CloneOf(st.Cluster)
	next.Cluster.RebalanceRequested = timestamppb.New(now)
	return next
}

func moveView(st *catalog.State, m balance.Move) *argonv1.BalanceMove {
	return &argonv1.BalanceMove{
		MachineName: record.QualifiedName(m.Machine), VolumeName: record.QualifiedName(m.Volume), ImageName: record.QualifiedName(m.Image),
		FromServerName: resource.ServerName(st, m.From), ToServerName: resource.ServerName(st, m.To),
		Gain: 100 * m.Worth, Bytes: m.Bytes, ViolatedRule: m.FixesRule,
		Improves: m.Effect.Quantity, FromBefore: m.Effect.FromBefore, FromAfter: m.Effect.FromAfter,
		ToBefore: m.Effect.ToBefore, ToAfter: m.Effect.ToAfter,
	}
}

// RunBalance requests a one-time rebalance that carries out all proposed moves.
func (s Service) RunBalance(ctx context.Context, _ *argonv1.RunBalanceRequest) (*argonv1.RunBalanceResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	now := s.Env.Now()
	st = withRebalanceRequested(st, now)
	res := &argonv1.RunBalanceResponse{BlockedReason: balance.WaitReason(st, now, s.Env.Lost())}
	for _, m := range balance.Find(s.Env.Ledgers.Of(st),
		balance.Options{MaxMoves: maxListedMoves, Replicas: true, Stays: balance.NewHolds(st, now).Reason}) {
		res.Moves = append(res.Moves, moveView(st, m))
	}
	if len(res.GetMoves()) == 0 {
		return res, nil
	}
	if _, err := s.Env.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.RebalanceRequested = timestamppb.New(now) }); err != nil {
		return nil, resource.QuorumError(ctx, err)
	}
	return res, nil
}
