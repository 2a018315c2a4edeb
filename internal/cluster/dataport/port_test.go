package dataport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net/url"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"go.uber.org/goleak"
)

func TestRemovedServerIsDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var removed atomic.Bool
		changed := make(chan struct{})
		d := &Port{revoked: func(tls.ConnectionState) (bool, <-chan struct{}) { return removed.Load(), changed }}
		d.whileAllowed(t.Context(), tls.ConnectionState{}, func(ctx context.Context) {
			for _, is := range []bool{false, true} {
				removed.Store(is)
				changed <- struct{}{}
				synctest.Wait()
				if ended := ctx.Err() != nil; ended != is {
					t.Errorf("removed = %v, but connection canceled = %v", is, ended)
				}
			}
		})
	})
}

func TestConnectionsOfAServerShareOneCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var checks, open atomic.Int32
		var removed atomic.Bool
		changed := make(chan struct{})
		d := &Port{revoked: func(state tls.ConnectionState) (bool, <-chan struct{}) {
			checks.Add(1)
			return removed.Load() && state.ServerName == "a", changed
		}}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for _, server := range []string{"a", "a", "a", "b", "b"} {
			cert := &x509.Certificate{SerialNumber: big.NewInt(1), URIs: []*url.URL{{Scheme: "argon", Host: "server", Path: "/" + server}}}
			chain := []*x509.Certificate{cert}
			state := tls.ConnectionState{ServerName: server, PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
			open.Add(1)
			go d.whileAllowed(ctx, state, func(ctx context.Context) { <-ctx.Done(); open.Add(-1) })
		}
		synctest.Wait()
		removed.Store(true)
		changed <- struct{}{}
		changed <- struct{}{}
		synctest.Wait()
		if checks.Load() != 4 || open.Load() != 2 || len(d.watches.byCertificate) != 1 {
			t.Errorf("got %d checks, %d connections and %d watches; want 4, 2 and 1", checks.Load(), open.Load(), len(d.watches.byCertificate))
		}
	})
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
