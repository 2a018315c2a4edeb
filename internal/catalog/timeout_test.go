package catalog

import (
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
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

func TestRequestTimeoutFollowsTheView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := NewStore(nil)
		view := NewView(store, nil)
		for lease, want := range map[time.Duration]time.Duration{0: 5 * time.Second, time.Minute: 20 * time.Second} {
			st := NewState()
			st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{Lease: durationpb.New(lease)}}
			if err := view.publish(st, Changes{}); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := store.WithTimeout(t.Context())
			if deadline, _ := ctx.Deadline(); time.Until(deadline) != want {
				t.Errorf("lease of %v: got %v, want %v", lease, time.Until(deadline), want)
			}
			cancel()
			if got := view.pageTimeout(100); got != want {
				t.Errorf("lease of %v: got %v for a page, want %v", lease, got, want)
			}
		}
	})
}

func TestNewCatalogHasTheTimeoutOfItsLease(t *testing.T) {
	settings := &argonv1.Settings{Lease: durationpb.New(time.Minute)}
	s, err := Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: "c", Settings: settings})
	if err != nil {
		t.Fatal(err)
	}
	if got := s.etcd.requestTimeout(); got != 20*time.Second {
		t.Errorf("got %v, want 20s", got)
	}
}
