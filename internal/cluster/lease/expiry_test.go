package lease

import (
	"testing"
	"time"

	"pgregory.net/rapid"
)

// A model of etcd's lease is renewed at random times, and is asked for its time to live twice.
func TestOnlyAnExpiredLeaseIsProvenExpired(t *testing.T) {
	proofs := 0
	rapid.Check(t, func(t *rapid.T) {
		ttl := seconds(rapid.Int64Range(1, 5).Draw(t, "ttl"))
		var now time.Time
		expiry := now.Add(time.Duration(rapid.IntRange(0, 9).Draw(t, "left")) * 100 * time.Millisecond)
		wait := func(most int) {
			now = now.Add(time.Duration(rapid.IntRange(0, most).Draw(t, "wait")) * 100 * time.Millisecond)
			if now.Before(expiry) && rapid.Bool().Draw(t, "renew") {
				expiry = now.Add(ttl)
			}
		}
		ask := func() (s lastSecond, late, expired bool) {
			s.from = now
			wait(2)
			late, expired = expiry.Sub(now) < time.Second, !now.Before(expiry)
			wait(2)
			s.to = now
			return s, late, expired
		}
		first, wasLate, _ := ask()
		for range 4 {
			wait(12)
			if second, late, expired := ask(); wasLate && late && first.provesExpiry(second, ttl) {
				if proofs++; !expired {
					t.Fatalf("a lease with %v left counts as expired", expiry.Sub(now))
				}
			}
		}
	})
	if proofs == 0 {
		t.Error("no lease was proven expired")
	}
}
