package lease

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// TestDeadlineCountsFromSending checks that a lease's deadline is measured from when the renewal
// request was sent, not from when the response arrived.
func TestDeadlineCountsFromSending(t *testing.T) {
	k := &leaseRenewer{lease: &leaseState{}, times: timesOf(&argonv1.Settings{Lease: durationpb.New(3 * time.Second)})}
	k.boottime = func() time.Duration { return 11 * time.Second }
	var until time.Duration
	k.onRenewed = func(u time.Duration) { until = u }
	k.recordRenewal(1, 10*time.Second)
	if want := 10*time.Second + 3*time.Second - 300*time.Millisecond; until != want {
		t.Errorf("deadline = %v, want %v", until, want)
	}
}

// TestHeld checks that a late renewal counts as a lapse, even if the etcd lease is the same.
func TestHeld(t *testing.T) {
	var now time.Duration
	h := &Holder{Boottime: func() time.Duration { return now }}
	k := &leaseRenewer{lease: &h.lease, times: timesOf(nil), boottime: h.Boottime, onRenewed: func(time.Duration) {}}
	for _, step := range []struct {
		second, want time.Duration
		renew        bool
	}{{9, 0, false}, {10, 0, true}, {12, 2, true}, {14, 4, false}, {15, 0, false}, {20, 0, true}, {21, 1, true}} {
		if now = step.second * time.Second; step.renew {
			k.recordRenewal(1, now)
		}
		if got := h.Held(); got != step.want*time.Second {
			t.Errorf("at %v: held for %v, want %v", now, got, step.want*time.Second)
		}
	}
}
