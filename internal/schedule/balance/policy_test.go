package balance

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

var noon = time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

func ago(d time.Duration) *timestamppb.Timestamp { return timestamppb.New(noon.Add(-d)) }

// Rebalancing waits for a volume that is being repaired, but not for one that cannot be.
func TestWaitsForResync(t *testing.T) {
	for name, tt := range map[string]struct {
		// The since field is how long ago the replica left the in-sync set. The further field is
		// how long ago its resync last made progress, or 0 if there is no resync.
		since, further time.Duration
		down, waits    bool
	}{
		"just out of sync":            {since: time.Minute, waits: true},
		"server is down":              {since: time.Minute, down: true},
		"resync never started":        {since: 2 * time.Hour},
		"long resync":                 {since: 2 * time.Hour, further: time.Minute, waits: true},
		"stalled resync":              {since: 2 * time.Hour, further: time.Hour},
		"repeatedly restarted resync": {since: 25 * time.Hour, further: time.Minute},
		"clock far ahead":             {since: -1000 * time.Hour},
	} {
		w := newTestCluster()
		w.server("a", "")
		w.server("b", "")
		r := w.volume("v", gib, "a", "b").GetReplicas()[1]
		r.State, r.Since = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, ago(tt.since)
		if tt.further > 0 {
			w.VolumeStatus.Put("v", &argonv1.PrimaryStatus{Updated: ago(tt.further), Resyncs: []*argonv1.ResyncProgress{{ReplicaId: r.GetId()}}})
		}
		if tt.down {
			w.Leases.Delete("b")
		}
		if why := WaitReason(w.Relink(), noon, nil); why != "" != tt.waits {
			t.Errorf("%s: %q", name, why)
		}
	}
}

func TestWaitsForALostServer(t *testing.T) {
	w := newTestCluster()
	lost := map[string]time.Time{"a": noon}
	if why := WaitReason(w.State, noon.Add(record.DefaultReplicaGrace-time.Second), lost); !strings.Contains(why, "server a") {
		t.Errorf("during the grace period: %q", why)
	}
	if why := WaitReason(w.State, noon.Add(record.DefaultReplicaGrace), lost); why != "" {
		t.Errorf("after the grace period: %q", why)
	}
}

func TestHoldTimes(t *testing.T) {
	for _, tt := range []struct {
		ended   time.Duration
		failure string
		stays   bool
	}{
		{59 * time.Minute, "", true},
		{-time.Second, "", true}, // its server's clock is ahead
		{time.Hour, "", false},
		{23 * time.Hour, "too slow", true},
		{24 * time.Hour, "too slow", false},
	} {
		w := newTestCluster()
		m := w.machine("m", "a", gib)
		m.Spec.Rebalance, m.Assignment.LastMigration = argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS, &argonv1.MigrationReport{Ended: ago(tt.ended), Failure: tt.failure}
		if why := HoldReason(w.State, m, noon); why != "" != tt.stays {
			t.Errorf("%+v: %q", tt, why)
		}
	}
}

func TestNVMeMachineIsHeld(t *testing.T) {
	w := newTestCluster()
	m := w.machine("m", "a", gib)
	m.Spec.Rebalance, m.Spec.Model = argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS, &argonv1.Model{DiskBus: argonv1.DiskBus_DISK_BUS_NVME}
	if HoldReason(w.State, m, noon) == "" {
		t.Error("machine with NVMe disks is not held, but its migration would fail")
	}
}
