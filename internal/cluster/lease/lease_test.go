package lease

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// TestDeadlineCountsFromSending checks that the deadline is measured from the request and not from
// the response.
func TestDeadlineCountsFromSending(t *testing.T) {
	k := &leaseRenewer{lease: &leaseState{}, times: timesOf(&argonv1.Settings{Lease: durationpb.New(3 * time.Second)})}
	var until time.Duration
	k.onRenewed = func(u time.Duration) { until = u }
	k.recordRenewal(1, 10*time.Second)
	if want := 10*time.Second + 3*time.Second - 300*time.Millisecond; until != want {
		t.Errorf("deadline = %v, want %v", until, want)
	}
}
