package mirror

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// All volumes reconnect promptly after an outage, although an attempt that began during the outage
// never completes. Together they probe the server only as often as one volume would.
func TestRedial(t *testing.T) {
	const volumes, outage = 50, time.Minute + 100*time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var lost atomic.Int64
		connect := func(ctx context.Context) (net.Conn, error) {
			if time.Since(began) < outage {
				lost.Add(1)
				<-ctx.Done()
				return nil, ctx.Err()
			}
			nc, _ := net.Pipe()
			return nc, nil
		}
		var r redialer
		var wg sync.WaitGroup
		for range volumes {
			wg.Go(func() {
				for connected := false; !connected; {
					ctx, cancel := context.WithTimeout(t.Context(), dialTimeout)
					_, err := r.dial(ctx, connect)
					cancel()
					connected = err == nil
				}
			})
		}
		wg.Wait()
		if late := time.Since(began) - outage; late > probeInterval {
			t.Errorf("reconnected %v after the outage, want at most %v", late, probeInterval)
		}
		if most := 2 * (volumes + int64(outage/probeInterval)); lost.Load() > most {
			t.Errorf("%d failed attempts, want at most %d", lost.Load(), most)
		}
	})
}
