package e2e_test

import (
	"time"

	"github.com/argon-cluster/argon/test/harness"
)

// clockStep is the size of a clock step in TestOutages.
const clockStep = 90 * time.Minute

// homeClockStepped steps the wall clock of the workloads' server.
func homeClockStepped(offset time.Duration) outageFault {
	return func(r *outageRound) func() {
		must(r.T, harness.SetClockOffset(r.T.Context(), r.home, offset))
		return func() { must(r.T, harness.SetClockOffset(r.T.Context(), r.home, 0)) }
	}
}

// allClocksStepped steps the wall clocks of all servers in alternating directions, and then reverses
// the directions. The leader and the workloads' server thus step both ways.
func allClocksStepped(r *outageRound) func() {
	step := func(offset time.Duration) {
		for _, s := range r.Servers() {
			must(r.T, harness.SetClockOffset(r.T.Context(), s, offset))
			offset = -offset
		}
	}
	step(clockStep)
	r.hold()
	r.awaitProgress()
	step(-clockStep)
	return func() { step(0) }
}

// isNeverFenced is like keepsWriting, and also expects that no server freezes a workload.
func isNeverFenced(r *outageRound, inject outageFault) {
	// The events are counted, because their timestamps may come from a stepped clock.
	fenced := func() int { return len(r.Events(r.S(1), "server-fenced", time.Unix(0, 0))) }
	before := fenced()
	keepsWriting(r, inject)
	if n := fenced() - before; n > 0 {
		r.T.Errorf("servers fenced themselves %d times", n)
	}
}
