package lease

import (
	"testing"
	"time"
)

func TestGate(t *testing.T) {
	now := time.Duration(100)
	g := NewGate(func() time.Duration { return now })
	want := func(revision int64, allowed bool) {
		t.Helper()
		if g.Allowed(revision) != allowed {
			t.Errorf("at time %d: Allowed(%d) = %v", now, revision, !allowed)
		}
	}
	want(1, false) // There is no lease.
	g.Renewed(110)
	want(1, false) // The catalog has not been read under this lease.
	<-g.began
	g.markSynced(1, 5)
	want(4, false)
	want(5, true)
	now = 105
	g.Renewed(115)
	now = 112
	want(5, true) // A timely renewal continues the same lease.
	if len(g.began) != 0 {
		t.Error("a renewal was treated as a new lease")
	}
	now = 115
	want(9, false) // The lease has expired.
	now = 120
	g.Renewed(130)
	want(9, false) // This is a new lease, so other servers may have taken over.
	<-g.began
	g.markSynced(1, 10) // This read belongs to the previous lease.
	want(10, false)
	g.markSynced(2, 10)
	want(9, false)
	want(10, true)
	g.Limit(125)
	now = 125
	want(10, false) // The shorter lease has expired.
}
