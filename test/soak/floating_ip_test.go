package soak

import (
	"context"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	"github.com/argon-cluster/argon/test/harness"
)

// finalMigrations is how many times the machine is migrated after the faults have ended, while a
// client connection stays open.
const finalMigrations = 3

// siteIP is the machine's floating IP.
var siteIP = netip.MustParseAddr("10.91.0.50")

// floatingIPWorkload is an external host that reaches a machine through a floating IP. The machine
// migrates while servers fail. Two servers must never answer for the address at once.
type floatingIPWorkload struct {
	w *soakEnv
	o *operator
	// moved counts the successful migrations during faults.
	moved int
	// restarts belongs to watchBoots until that returns. responses counts the guest's reports.
	restarts  []Restart
	responses atomic.Uint64
}

func newFloatingIPWorkload(w *soakEnv, o *operator) *floatingIPWorkload {
	s := w.S(1)
	w.Argon(s, "image", "import", "tiny", harness.TinyImage(w.T))
	w.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	w.Argon(s, "machine", "create", "web", "--image", "tiny", "--memory", "128MiB", "--replicas", "3")
	w.WatchLAN(siteIP)
	w.Argon(s, "floating-ip", "create", "site", "--network", "office", "--ip", siteIP.String(), "--to", "web")
	return &floatingIPWorkload{w: w, o: o}
}

// run migrates the machine until ctx is done. Migrations may fail during faults.
func (v *floatingIPWorkload) run(ctx context.Context) {
	for sleep(ctx, 8*time.Second) {
		// Let a migration in progress finish even if ctx is canceled. Otherwise the machine could
		// move while checkConnectionSurvives looks up its server.
		if _, err := v.o.argon(context.WithoutCancel(ctx), "machine", "migrate", "web"); err != nil {
			v.w.logf("migration of web failed: %v", firstLines(err.Error(), 1))
			continue
		}
		v.moved++
	}
}

// watchBoots polls the guest until ctx is done, and records each change of its boot ID.
func (v *floatingIPWorkload) watchBoots(ctx context.Context) {
	var boot string
	var pending Restart // describes the current boot
	for sleep(ctx, 250*time.Millisecond) {
		asked := time.Now()
		var holders []string
		for _, g := range v.w.QEMUs("web") {
			holders = append(holders, g.Server.Name)
		}
		report, err := counter.Parse([]byte(v.w.Get("http://" + siteIP.String() + "/")))
		if err != nil {
			continue
		}
		if report.Boot != boot {
			if pending.After = time.Now(); boot != "" {
				v.restarts = append(v.restarts, pending)
			}
			boot, pending.Started = report.Boot, asked
		}
		pending.Before, pending.Servers = asked, holders
		v.responses.Add(1)
	}
}

// awaitResponse waits until watchBoots has seen the guest again, so that it misses no restart.
func (v *floatingIPWorkload) awaitResponse() {
	before := v.responses.Load()
	v.w.Eventually("web responds on its floating IP", func() bool { return v.responses.Load() > before+1 })
}

// checkConnectionSurvives keeps a connection open while the machine migrates after the faults have
// ended.
func (v *floatingIPWorkload) checkConnectionSurvives() {
	w, s := v.w, v.w.S(1)
	w.Healthy(s, "web")
	home := w.ByName(w.Running(s, "web"))
	w.Console(s, "web").StartEchoServer()
	talk := w.StartEchoSession(siteIP.String() + ":7")
	defer talk.Close()
	for range finalMigrations {
		talk.WaitForProgress()
		next := w.Other(home.Name)
		w.Migrate(s, "web", next)
		w.Healthy(s, "web")
		home = next
	}
	talk.WaitForProgress()
	w.logf("web: migrated %d times during faults and %d times with an open connection, which echoed %d lines", v.moved, finalMigrations, talk.Echoed())
}
