package dataport

import (
	"context"
	"crypto/tls"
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

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
