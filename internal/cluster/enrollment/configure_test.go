package enrollment

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// If a join fails after the server was admitted, the server stays configured as a member of the
// cluster. If the join fails before admission, no state is left behind and the join can be retried.
func TestHalfJoined(t *testing.T) {
	member, err := cluster.Open(cluster.Options{
		Dir: t.TempDir(), Address: fmt.Sprintf("127.%d.%d.1", 64+rand.IntN(128), rand.IntN(256)),
		Ports: identity.Ports{API: 7440, Data: 7441, Peer: 7442, Etcd: 7443}, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	s := New(Options{Member: member})
	close(s.listening)
	failed := errors.New("catalog is not reachable yet")
	join := func(do func() error) error {
		_, err := configure(t.Context(), s, "", "", func(string) (*argonv1.JoinResponse, error) { return nil, errors.Join(do(), failed) })
		return err
	}
	if err := join(func() error { return nil }); !errors.Is(err, failed) || chans.IsClosed(s.configured) {
		t.Errorf("not admitted: %v, configured %v", err, chans.IsClosed(s.configured))
	}
	for what, do := range []func() error{
		func() error {
			_, err := member.Init(t.Context(), &argonv1.InitRequest{ClusterName: "test", ServerName: "s1"})
			t.Cleanup(func() { _ = member.Stop() })
			return err
		},
		func() error { return cluster.ErrConfigured },
	} {
		if err := join(do); !errors.Is(err, failed) || !chans.IsClosed(s.configured) {
			t.Errorf("step %d: %v, configured %v", what, err, chans.IsClosed(s.configured))
		}
	}
}
