package soak

import (
	"context"
	"net/netip"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// moves is how often the machine moves with a connection held, once nothing is wrong.
const moves = 3

// site is the address outside that leads to the machine.
var site = netip.MustParseAddr("10.91.0.50")

// visitor is a host outside that knows a machine by an address which follows it. The machine
// moves while servers fail. Whatever happens, never do two servers answer for the address.
type visitor struct {
	w *world
	o *operator
	// moved is how often the machine has moved while servers failed.
	moved int
}

func newVisitor(w *world, o *operator) *visitor {
	s := w.S(1)
	w.Argon(s, "image", "import", "tiny", harness.TinyImage(w.T))
	w.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	w.Argon(s, "machine", "create", "web", "--image", "tiny", "--memory", "128MiB", "--replicas", "3")
	w.WatchLAN(site)
	w.Argon(s, "floating-ip", "create", "site", "--network", "office", "--ip", site.String(), "--to", "web")
	return &visitor{w: w, o: o}
}

// run moves the machine until ctx ends. It may fail while servers do.
func (v *visitor) run(ctx context.Context) {
	for sleep(ctx, 8*time.Second) {
		// One that is begun is waited for: else the machine moves on while stays looks where it is.
		if _, err := v.o.argon(context.WithoutCancel(ctx), "machine", "migrate", "web"); err != nil {
			v.w.say("web stays where it is: %v", firstLines(err.Error(), 1))
			continue
		}
		v.moved++
	}
}

// stays holds a connection while the machine moves, now that nothing is wrong.
func (v *visitor) stays() {
	w, s := v.w, v.w.S(1)
	w.Healthy(s, "web")
	home := w.ByName(w.Running(s, "web"))
	w.Console(s, "web").Repeats()
	talk := w.Converse(site.String() + ":7")
	defer talk.End()
	for range moves {
		talk.GoesOn()
		next := w.Other(home.Name)
		w.Migrate(s, "web", next)
		w.Healthy(s, "web")
		home = next
	}
	talk.GoesOn()
	w.say("web: moved %d times while servers failed, and %d times with a connection held, over which %d lines came back", v.moved, moves, talk.Back())
}
