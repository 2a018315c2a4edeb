package services

import (
	"context"
	"strconv"
	"testing"
	"time"
)

func TestClaimsAreLimited(t *testing.T) {
	ctx, expire := context.WithCancel(t.Context())
	defer expire()
	var d backend
	claim := func(i int) { d.startClaimTimer(&session{ctx: ctx}, taskClaim{strconv.Itoa(i), 5}, time.Hour) }
	expectFull := func(when string, want bool) {
		t.Helper()
		if d.claims.isFull() != want {
			t.Errorf("%s: full = %t", when, !want)
		}
	}
	for i := range MaxClaims {
		claim(i)
	}
	expectFull("at the limit", true)
	d.claims.remove(taskClaim{"0", 4})
	expectFull("after an earlier claim has ended", true)
	d.claims.remove(taskClaim{"0", 6})
	expectFull("after a task was deleted", false)
	claim(0)
	expire()
	expectFull("after the session has expired", false)
}

// MaxDrops is exported for tests.
const MaxDrops = maxDrops
