package etcd

import (
	"context"
	"errors"
	"io"
	"testing"

	etcderrors "go.etcd.io/etcd/server/v3/etcdserver/errors"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// endlessRenewals is a fake stream that delivers lease renewal requests forever.
type endlessRenewals struct {
	grpc.ServerStream
	ctx context.Context
}

func (e endlessRenewals) Context() context.Context { return e.ctx }
func (endlessRenewals) RecvMsg(any) error          { return nil }

func TestSteering(t *testing.T) {
	const all = 3 * maxForwarded // This exceeds the number of slots.
	for name, c := range map[string]struct {
		leads  bool
		others int64
		mark   []string
		want   int
	}{
		"leader":                     {true, 5000, []string{RenewalKey, RenewalNormal}, all},
		"small cluster":              {false, 5, []string{RenewalKey, RenewalNormal}, all},
		"large cluster":              {false, 5000, []string{RenewalKey, RenewalNormal}, 0},
		"new lease":                  {false, 5000, []string{RenewalKey, RenewalGranted}, 0},
		"lease about to expire":      {false, 5000, []string{RenewalKey, RenewalUrgent}, urgentRenewals},
		"renewal without the marker": {false, 5000, nil, all},
	} {
		s, got := newSteering(func() bool { return c.leads }, func(context.Context) error { return nil }), 0
		s.streams.Store(c.others)
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(c.mark...))
		_ = s.stream(nil, endlessRenewals{ctx: ctx}, nil, func(_ any, ss grpc.ServerStream) error {
			for got < all && ss.RecvMsg(nil) == nil {
				got++
			}
			return nil
		})
		if got != c.want {
			t.Errorf("%s: accepted %d renewals, want %d", name, got, c.want)
		}
	}
}

// TestSteeringInAnElection checks that no lease renewal is redirected during an etcd election. The
// voter that wins the election must then serve the renewals that it was holding.
func TestSteeringInAnElection(t *testing.T) {
	for name, c := range map[string]struct {
		answers []error
		wins    bool
		want    codes.Code
		away    bool
	}{
		"this voter wins":    {answers: []error{etcderrors.ErrLeaderChanged}, wins: true},
		"another voter wins": {answers: []error{etcderrors.ErrLeaderChanged, nil}, want: codes.Unknown, away: true},
		"no winner":          {answers: []error{etcderrors.ErrTimeout}, want: codes.Unavailable},
	} {
		asked := 0
		s := newSteering(func() bool { return c.wins && asked > 0 }, func(context.Context) error { asked++; return c.answers[asked-1] })
		s.streams.Store(5000)
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(RenewalKey, RenewalNormal))
		err := s.stream(nil, endlessRenewals{ctx: ctx}, nil, func(_ any, ss grpc.ServerStream) error { return ss.RecvMsg(nil) })
		if status.Code(err) != c.want || errors.Is(err, io.EOF) != c.away || asked != len(c.answers) {
			t.Errorf("%s: got %v after %d leader checks", name, err, asked)
		}
	}
}
