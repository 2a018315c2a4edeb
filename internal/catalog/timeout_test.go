package catalog

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestTimeoutGrowsWithTheLease(t *testing.T) {
	for lease, want := range map[time.Duration]time.Duration{
		0: time.Second, 9 * time.Second: time.Second, time.Minute: 7 * time.Second, time.Hour: 10 * time.Second,
	} {
		st := NewState()
		st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{Lease: durationpb.New(lease)}}
		if got := st.timeout(time.Second); got != want {
			t.Errorf("lease of %v: got %v, want %v", lease, got, want)
		}
	}
}
