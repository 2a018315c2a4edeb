package cluster

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// endlessRenewals is a server that always has another renewal.
type endlessRenewals struct {
	grpc.ServerStream
	ctx context.Context
}

func (e endlessRenewals) Context() context.Context { return e.ctx }
func (endlessRenewals) RecvMsg(any) error          { return nil }

func TestSteering(t *testing.T) {
	const all = 3 * handedOn // more than there are turns
	for name, c := range map[string]struct {
		leads  bool
		others int64
		mark   []string
		want   int
	}{
		"the leader":            {true, 5000, []string{renewalKey, unhurried}, all},
		"a small cluster":       {false, 5, []string{renewalKey, unhurried}, all},
		"a large one":           {false, 5000, []string{renewalKey, unhurried}, 0},
		"a lease about to end":  {false, 5000, []string{renewalKey, inAHurry}, hurriedRenewals},
		"an older argon's call": {false, 5000, nil, all},
	} {
		s, got := newSteering(func() bool { return c.leads }), 0
		s.streams.Store(c.others)
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(c.mark...))
		_ = s.stream(nil, endlessRenewals{ctx: ctx}, nil, func(_ any, ss grpc.ServerStream) error {
			for got < all && ss.RecvMsg(nil) == nil {
				got++
			}
			return nil
		})
		if got != c.want {
			t.Errorf("%s: %d renewals are taken, want %d", name, got, c.want)
		}
	}
}
