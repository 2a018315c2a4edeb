package replica

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	device "github.com/argon-cluster/argon/internal/volume"
)

func TestNextMaintenance(t *testing.T) {
	const inSync = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
	flattening := &argonv1.Base{ImageId: "i", Flattening: true}
	for _, tt := range []struct {
		name   string
		v      *catalogv1.Volume
		r      *argonv1.Replica
		seen   device.ReplicaInfo
		want   maintenanceStep
		forget []uint32
	}{
		{name: "nothing to do", r: &argonv1.Replica{State: inSync}},
		{name: "compactable", r: &argonv1.Replica{State: inSync}, seen: device.ReplicaInfo{Compactable: true}, want: compact},
		{
			name: "a snapshot was removed", v: &catalogv1.Volume{NextSnapshotId: 4, Snapshots: []*argonv1.Snapshot{{Id: 2}}},
			r: &argonv1.Replica{State: inSync}, seen: device.ReplicaInfo{Snapshots: []uint32{1, 2, 3, 4}}, want: forgetSnapshots, forget: []uint32{1, 3},
		},
		{
			name: "snapshot newer than the view", v: &catalogv1.Volume{NextSnapshotId: 4},
			r: &argonv1.Replica{State: inSync}, seen: device.ReplicaInfo{Snapshots: []uint32{4, 5}},
		},
		{
			name: "volume being removed", v: &catalogv1.Volume{NextSnapshotId: 4, Removing: true},
			r: &argonv1.Replica{State: inSync}, seen: device.ReplicaInfo{Snapshots: []uint32{1}},
		},
		{name: "based, not flattening", v: &catalogv1.Volume{Base: &argonv1.Base{ImageId: "i"}}, r: &argonv1.Replica{State: inSync, Based: true}, seen: device.ReplicaInfo{Based: true}},
		{name: "flattening", v: &catalogv1.Volume{Base: flattening}, r: &argonv1.Replica{State: inSync, Based: true}, seen: device.ReplicaInfo{Based: true}, want: copyBase},
		{name: "flattened, not recorded", v: &catalogv1.Volume{Base: flattening}, r: &argonv1.Replica{State: inSync, Based: true}, want: recordFlattened},
		{name: "base dropped by a full resync", v: &catalogv1.Volume{Base: &argonv1.Base{ImageId: "i"}}, r: &argonv1.Replica{State: inSync, Based: true}, want: recordFlattened},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.v == nil {
				tt.v = &catalogv1.Volume{}
			}
			step, forget := nextMaintenance(tt.v, tt.r, tt.seen)
			if step != tt.want || !slices.Equal(forget, tt.forget) {
				t.Errorf("got %v %v, want %v %v", step, forget, tt.want, tt.forget)
			}
		})
	}
}

func TestShouldReport(t *testing.T) {
	at := time.Unix(1000, 0)
	usage := func(after time.Duration, used, free uint64) *argonv1.Usage {
		return &argonv1.Usage{
			Measured: timestamppb.New(at.Add(after)), FreeBytes: free,
			Replicas: []*argonv1.ReplicaUsage{{VolumeId: "v", ReplicaId: 1, UsedBytes: used}},
		}
	}
	known := usage(0, 1000, 1000)
	for name, c := range map[string]struct {
		now  *argonv1.Usage
		want bool
	}{
		"unchanged":                    {usage(time.Second, 1000, 1000), false},
		"little":                       {usage(time.Second, 1004, 1000), false},
		"small change, much later":     {usage(maxReportDelay, 1004, 1000), true},
		"unchanged, much later":        {usage(maxReportDelay, 1000, 1000), false},
		"small change, clock set back": {usage(-2*time.Hour, 1004, 1000), true},
		"much":                         {usage(time.Second, 1010, 1000), true},
		"less free space":              {usage(time.Second, 1000, 900), true},
		"replica removed":              {&argonv1.Usage{}, true},
	} {
		if got := shouldReport(known, c.now); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if !shouldReport(nil, known) {
		t.Error("the first measurement was not reported")
	}
}

func TestFill(t *testing.T) {
	s := &argonv1.Server{Meta: &argonv1.Meta{Id: "a", Name: "a"}, Roles: record.AllRoles()}
	state := fillUnknown
	for _, step := range []struct {
		free   uint64
		state  fill
		reason string
	}{
		{50 * gib, fillOK, ""},
		{4 * gib, fillLow, "disk-low"},
		{4 * gib, fillLow, ""},
		{5*gib + gib/4, fillLow, ""}, // near the threshold
		{2 * gib, fillFull, "disk-full"},
		{4 * gib, fillLow, ""},
		{6 * gib, fillOK, "disk-space-recovered"},
	} {
		u := &argonv1.Usage{FreeBytes: step.free, TotalBytes: 100 * gib, ReserveBytes: gib}
		next := fillOf(u, 5*gib, state)
		if e := fillEvent(s, "main", state, next, "x"); next != step.state || e.GetReason() != step.reason {
			t.Errorf("%d GiB free: %v, event %q; want %v, %q", step.free/gib, next, e.GetReason(), step.state, step.reason)
		}
		state = next
	}
}

// A volume's primary can make its compaction last indefinitely.
func TestEndlessMaintenanceLetsOthersRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := &Reconciler{throttleSem: make(chan struct{}, 1)}
		rc.Now = time.Now
		ctx, cancel := context.WithTimeout(t.Context(), 2*throttleTurn)
		var endless sync.WaitGroup
		defer endless.Wait()
		defer cancel()
		endless.Go(func() {
			_ = rc.runThrottled(ctx, func() (bool, error) {
				time.Sleep(time.Second)
				return true, nil
			})
		})
		synctest.Wait()
		if err := rc.runThrottled(ctx, func() (bool, error) { return false, nil }); err != nil {
			t.Error(err)
		}
	})
}
