package rpc

import (
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

func sized(mebibytes uint64, moves argonv1.RebalancePolicy) func(*catalogv1.Machine) {
	return func(m *catalogv1.Machine) { m.Spec.MemoryBytes, m.Spec.Rebalance = mebibytes*resource.MiB, moves }
}

func (w *fixture) showBalance(assumeRequested bool) *argonv1.ShowBalanceResponse {
	w.t.Helper()
	res, err := call(w.t, w.cluster.ShowBalance, &argonv1.ShowBalanceRequest{AssumeRequested: assumeRequested})
	w.must(err)
	return res
}

// Rebalancing reports a pinned machine as skipped. The pinned machine does not count as moved, and
// does not prevent another machine from being moved instead.
func TestBalanceSkipsPinnedMachines(t *testing.T) {
	w := newFixture(t)
	w.addRunningMachine("pinned-1", sized(1024, argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER))
	w.addRunningMachine("pinned-2", sized(1024, argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER))
	shown := w.showBalance(false)
	if moves := shown.GetMoves(); len(moves) != 1 || moves[0].GetSkipReason() != "it is pinned" || shown.GetScoreAfter() != shown.GetScore() {
		t.Errorf("all machines pinned: %v", shown)
	}
	ran, err := call(t, w.cluster.RunBalance, &argonv1.RunBalanceRequest{})
	if err != nil || len(ran.GetMoves()) > 0 || w.showBalance(false).GetRunning() != nil {
		t.Errorf("all machines pinned: RunBalance = %v, %v; want no moves", ran, err)
	}

	w.addRunningMachine("free", sized(2048, argonv1.RebalancePolicy_REBALANCE_POLICY_UNSPECIFIED))
	for assumeRequested, stays := range map[bool]bool{false: true, true: false} {
		shown = w.showBalance(assumeRequested)
		if moves := shown.GetMoves(); len(moves) != 1 || moves[0].GetMachineName() != "free" || moves[0].GetSkipReason() != "" != stays ||
			shown.GetScoreAfter() >= shown.GetScore() || shown.GetRunning() != nil {
			t.Errorf("AssumeRequested=%v: %v", assumeRequested, shown)
		}
	}

	since := time.Now()
	w.env.Lost = func() map[string]time.Time { return map[string]time.Time{"B": since} }
	ran, err = call(t, w.cluster.RunBalance, &argonv1.RunBalanceRequest{})
	if err != nil || len(ran.GetMoves()) != 1 || ran.GetMoves()[0].GetMachineName() != "free" || !strings.Contains(ran.GetBlockedReason(), "server b is lost") {
		t.Errorf("RunBalance = %v, %v", ran, err)
	}
	if shown = w.showBalance(false); shown.GetRunning() == nil || shown.GetBlockedReason() != ran.GetBlockedReason() || shown.GetMoves()[0].GetSkipReason() != "" {
		t.Errorf("after RunBalance: %v", shown)
	}
}
