package mirror

import (
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// TestSlowReplica checks that a replica is dropped if it repeatedly delays requests, but not if it
// stalls only occasionally or if the other replica is slow too.
func TestSlowReplica(t *testing.T) {
	const ms = time.Millisecond
	for name, tt := range map[string]struct {
		quick, pause time.Duration
		slow         []time.Duration // These latencies are used in rotation.
		leaves       bool
	}{
		"always late":          {ms, 0, []time.Duration{400 * ms}, true},
		"spinning disk":        {ms, 0, []time.Duration{30 * ms}, false},
		"both are slow":        {300 * ms, 0, []time.Duration{900 * ms}, false},
		"hiccups":              {ms, 0, []time.Duration{8000 * ms, 2 * ms}, false},
		"late but rarely used": {ms, 3000 * ms, []time.Duration{400 * ms}, false},
	} {
		c, now := servingCore(t, testVolume(inSyncState, inSyncState)), time.Second
		for i := 0; now < 25*time.Second && !c.anyLeaving(); i++ {
			c.flushing.plain++ // This makes the flush necessary.
			e, _ := sent(c.Submit(now, &volume.Request{Op: volume.OpFlush}), wire.Flush)
			c.Reply(now+tt.quick, 1, 1, e.ID, wire.Info{}, nil)
			now += tt.slow[i%len(tt.slow)]
			c.Reply(now, 2, 1, e.ID, wire.Info{}, nil)
			now += tt.pause
		}
		if p := c.peer(2); (p.role == leaving) != tt.leaves || c.peer(1).role != member || tt.leaves && (now > 7*time.Second || p.lag.backoffUntil <= now) {
			t.Errorf("%s: role after %s = %d, lag = %+v", name, now, p.role, p.lag)
		}
	}
}

// TestBusyReplica checks that a replica whose responses are late because of high throughput stays
// in the in-sync set.
func TestBusyReplica(t *testing.T) {
	c := servingCore(t, testVolume(inSyncState, inSyncState))
	c.cfg.Size = 4 << 20
	for now := time.Second; now < 25*time.Second; now += 400 * time.Millisecond {
		e, _ := sent(c.Submit(now, &volume.Request{Op: volume.OpWrite, Len: c.cfg.Size}), wire.Write)
		c.Reply(now+time.Millisecond, 1, 1, e.ID, wire.Info{}, nil)
		if c.Reply(now+400*time.Millisecond, 2, 1, e.ID, wire.Info{}, nil); c.anyLeaving() {
			t.Fatalf("busy replica was dropped after %s", now)
		}
	}
}

// TestIdle checks that the core reports itself idle only while nothing is waiting for a tick. An
// idle core is ticked less often.
func TestIdle(t *testing.T) {
	for name, step := range map[string]func(*Core){
		"a request":      func(c *Core) { c.Submit(0, &volume.Request{Op: volume.OpFlush}) },
		"a lost replica": func(c *Core) { c.PeerDown(0, 2, 1, false) },
	} {
		c := servingCore(t, testVolume(inSyncState, inSyncState))
		was := c.Idle()
		if step(c); !was || c.Idle() {
			t.Errorf("idle before %s: %v; after: %v", name, was, c.Idle())
		}
	}
}
