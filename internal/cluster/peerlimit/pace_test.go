package peerlimit

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/host/pace"
)

func TestOnlyUnauthenticatedRequestsArePacedByAddress(t *testing.T) {
	const turns = 5
	nothing := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	for name, tt := range map[string]struct {
		handler http.HandlerFunc
		want    time.Duration
	}{
		"without a token": {nothing, (turns - 1) * turnTime},
		"with a token":    {func(w http.ResponseWriter, r *http.Request) { ServeUser(nothing, w, r, "user") }, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			port := &HTTP{Limits: Limits{Requests: 1, Bytes: 1 << 20}, Limited: noCertificate}
			conn := NewPending(8).Track(&fakeConn{address: "192.0.2.1"})
			ctx, began := context.WithValue(t.Context(), originKey{}, origin{port: port, pending: conn}), time.Now()
			for range turns * pace.Concurrency {
				port.serve(tt.handler, httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "https://server/", nil))
			}
			if took := time.Since(began); took != tt.want {
				t.Errorf("%s: the requests took %v, want %v", name, took, tt.want)
			}
		})
	}
}

func TestHandshakesTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pending := NewPending(1000)
		var delivered, refused atomic.Int32
		var readers sync.WaitGroup
		connect := func(address string) *PendingConn {
			conn := pending.Track(&fakeConn{address: address})
			readers.Go(func() {
				if _, err := conn.Read(make([]byte, 1)); err == nil {
					delivered.Add(1)
				} else {
					refused.Add(1)
				}
			})
			synctest.Wait()
			return conn
		}
		expect := func(after string, wantDelivered, wantRefused int32) {
			t.Helper()
			if synctest.Wait(); delivered.Load() != wantDelivered || refused.Load() != wantRefused {
				t.Errorf("after %s, %d reads have succeeded and %d failed", after, delivered.Load(), refused.Load())
			}
		}
		const n = pace.Concurrency
		var flood []*PendingConn
		for range 3 * n {
			flood = append(flood, connect("192.0.2.1"))
		}
		expect("a flood", n, 0)
		connect("192.0.2.2")
		expect("a connection from another address", n+1, 0)
		_ = flood[2*n].Close()
		expect("a waiting connection was closed", n+1, 1)
		_ = flood[0].Close()
		expect("a handshake was abandoned", n+1, 1)
		flood[1].Authenticated()
		expect("a peer has authenticated", n+2, 1)
		time.Sleep(turnTime)
		expect("a turn", 2*n+2, 1)
		readers.Wait()
	})
}

func TestBusyRequestsOfOneUserArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		port := &HTTP{Limits: Limits{Requests: 1000, Bytes: 1 << 20}, Limited: noCertificate}
		var started atomic.Int32
		var calls sync.WaitGroup
		ctx, finish := context.WithCancel(t.Context())
		busy := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			started.Add(1)
			<-ctx.Done()
		})
		call := func(user string) {
			calls.Go(func() {
				port.serveLimited(busy, httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "https://server/", nil), user)
			})
		}
		expect := func(want int32) {
			t.Helper()
			if synctest.Wait(); started.Load() != want {
				t.Errorf("%d requests have started, want %d", started.Load(), want)
			}
		}
		for range 5 * pace.Concurrency {
			call("hostile")
		}
		expect(pace.Concurrency)
		call("other")
		expect(pace.Concurrency + 1)
		time.Sleep(turnTime)
		expect(2*pace.Concurrency + 1)
		finish()
		calls.Wait()
	})
}
