package backoff

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"
)

// Each delay is between 75% and 100% of its nominal value, which doubles up to the maximum. Delays
// therefore never shrink until the maximum is reached.
func TestDelayGrowsToMax(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := Exponential{Initial: time.Duration(rapid.Int64Range(1, int64(time.Minute)).Draw(t, "first"))}
		p.Max = p.Initial + time.Duration(rapid.Int64Range(0, int64(time.Hour)).Draw(t, "more"))
		want := p.Initial
		for n := 1; n < 50; n++ {
			if got := p.After(n); got > want || got < want-want/4-1 {
				t.Fatalf("%+v: After(%d) = %v, want at most %v", p, n, got, want)
			}
			want = min(2*want, p.Max)
		}
		if got := p.After(1 << 40); got > p.Max || got < p.Max/2 {
			t.Fatalf("%+v: After(1<<40) = %v, want close to the maximum", p, got)
		}
	})
}

// Jitter spreads out the retries of clients that failed at the same time.
func TestJitter(t *testing.T) {
	p := Exponential{Initial: time.Second, Max: time.Minute}
	seen := map[time.Duration]bool{}
	for range 100 {
		seen[p.After(3)] = true
	}
	if len(seen) < 50 {
		t.Errorf("100 delays have only %d distinct values", len(seen))
	}
}

func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := Exponential{Initial: time.Second, Max: time.Minute}
		start := time.Now()
		if err := p.Wait(t.Context(), 4); err != nil {
			t.Error(err)
		}
		if took := time.Since(start); took < 6*time.Second || took > 8*time.Second {
			t.Errorf("fourth delay took %v, want 6s to 8s", took)
		}
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		start = time.Now()
		if err := p.Wait(ctx, 9); !errors.Is(err, context.Canceled) || time.Since(start) != time.Second {
			t.Errorf("Wait returned %v after %v, want cancellation after 1s", err, time.Since(start))
		}
	})
}

func TestUntilNextTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 250 * time.Millisecond
		began := time.Now()
		for _, work := range []time.Duration{0, 30 * time.Millisecond, 3 * interval / 2} {
			time.Sleep(work)
			pause := UntilNextTick(interval)
			if time.Sleep(pause); pause <= 0 || pause > interval || time.Since(began)%interval != 0 {
				t.Errorf("after %v of work: delay is %v and ends at %v, want the next tick", work, pause, time.Since(began))
			}
		}
	})
}

func TestAccept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		results, began := []error{syscall.EMFILE, syscall.EMFILE, nil, net.ErrClosed}, time.Now()
		accept := func() (_ int, err error) {
			err, results = results[0], results[1:]
			return len(results), err
		}
		if left, err := Accept(accept); err != nil || left != 1 || time.Since(began) != 2*AcceptPause {
			t.Errorf("got %v after %v, with %d results left", err, time.Since(began), left)
		}
		if _, err := Accept(accept); !errors.Is(err, net.ErrClosed) {
			t.Errorf("got %v from a closed listener", err)
		}
	})
}
