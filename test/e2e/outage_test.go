package e2e_test

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var (
	outageRounds = flag.Int("outage-rounds", 1, "number of times that TestOutages runs each scenario")
	outageScale  = flag.Float64("outage-scale", 0.1, "factor for the outage durations in TestOutages; 1 runs them in full")
)

// minOutage is the duration of the shortest outage. It exceeds the lease TTL.
const minOutage = record.DefaultLease + 2*time.Second

// TestAllLinksDown cuts all links for longer than the lease. No server can take over, so the machine
// must be frozen and then resumed, and an event must explain the pause.
func TestAllLinksDown(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	home := startCounter(t, c, "2")
	c.Healthy(home, machine)
	w := c.Watch(port, home)
	awaitCount(c, w, 3)
	boot, guests, began := lastBoot(t, w), c.QEMUs(machine), time.Now()

	must(t, c.CutAll(t.Context()))
	c.Eventually("the guest is frozen", func() bool { return len(executingGuests(t, home)) == 0 })
	if out := c.Argon(home, "status"); !strings.Contains(out, "has frozen these workloads") || strings.Contains(out, "the loss of") {
		t.Errorf("status does not explain the outage:\n%s", out)
	}
	time.Sleep(time.Until(began.Add(minOutage)))
	must(t, c.HealAll(t.Context()))

	awaitCount(c, w, 3)
	must(t, c.WaitReady(t.Context()))
	if now := lastBoot(t, w); now != boot || !slices.Equal(c.QEMUs(machine), guests) {
		t.Fatalf("the guest was restarted: boot %s, then %s", boot, now)
	}
	awaitFencedEvent(c, home, began)
}

// awaitFencedEvent waits for an event that says that a server fenced itself since the given time.
func awaitFencedEvent(c *harness.Cluster, s *devcluster.Server, since time.Time) {
	c.T.Helper()
	c.Eventually("an event says that "+s.Name+" fenced itself", func() bool {
		for _, e := range c.Events(c.S(1), "server-fenced", since) {
			if e.GetSubjectName() == s.Name {
				return true
			}
		}
		return false
	})
}

// outageScenario is one row of TestOutages.
type outageScenario struct {
	name  string
	fault outageFault
	// lasts is the duration of the fault before -outage-scale is applied.
	lasts time.Duration
	// expect injects the fault, reverts it and checks the outcome.
	expect func(*outageRound, outageFault)
	// once exempts the scenario from -outage-rounds.
	once bool
}

// TestOutages runs a machine with an open TCP connection to its floating IP, a singleton with a
// volume and a stateless app through network and control plane outages. In every scenario, no
// workload may execute twice, two servers must never answer for the floating IP, and no
// acknowledged write may be lost. Timings are logged, not asserted.
//
// For a full run, pass -outage-rounds 10 -outage-scale 1.
func TestOutages(t *testing.T) {
	harness.NeedRoot(t)
	for _, group := range []struct {
		name      string
		up        func(*testing.T) *outageCluster
		scenarios []outageScenario
	}{
		{"five servers", upFiveServers, append([]outageScenario{
			{name: "all links down for 5s", fault: allLinksDown, lasts: 5 * time.Second, expect: resumesConnected},
			{name: "all links down for 60s", fault: allLinksDown, lasts: time.Minute, expect: resumesConnected},
			{name: "all links down for 10m", fault: allLinksDown, lasts: 10 * time.Minute, expect: resumes, once: true},
			{name: "catalog disks hang", fault: catalogHangs, lasts: time.Minute, expect: keepsWriting},
			{name: "majority killed", fault: majorityKilled, lasts: 5 * time.Minute, expect: keepsWriting},
			{name: "server isolated", fault: homeIsolated, expect: isTakenOver},
			{name: "stopped while frozen", fault: homeIsolated, expect: stopsWhileFrozen},
			{name: "removed while frozen", fault: homeIsolated, expect: isRemovedWhileFrozen},
			{name: "clocks of all servers stepped", fault: allClocksStepped, lasts: time.Minute, expect: isNeverFenced},
			{name: "host oversubscribed", fault: oversubscribed, lasts: 10 * time.Minute, expect: keepsMemory},
		}, safetyScenarios()...)},
		{"one voter", upOneVoter, []outageScenario{
			{name: "daemon of the voter stopped", fault: voterDaemonStopped, lasts: time.Minute, expect: keepsWriting},
		}},
		{"one server", upOneServer, []outageScenario{
			{name: "catalog disk hangs", fault: catalogHangs, lasts: time.Minute, expect: keepsWriting},
			{name: "daemon stopped", fault: homeStopped(devcluster.Daemon), lasts: time.Minute, expect: keepsExecuting},
		}},
	} {
		t.Run(group.name, func(t *testing.T) {
			c := group.up(t)
			c.startWorkloads()
			for _, s := range group.scenarios {
				if !t.Run(s.name, func(t *testing.T) { s.run(t, c) }) {
					return // later scenarios would fail too
				}
			}
		})
	}
}

func (s outageScenario) run(t *testing.T, c *outageCluster) {
	rounds := *outageRounds
	if s.once {
		rounds = 1
	}
	for n := 1; n <= rounds && !t.Failed(); n++ {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			r := c.beginRound(t, max(minOutage, time.Duration(float64(s.lasts)**outageScale)))
			s.expect(r, s.fault)
			r.checkSafety()
		})
	}
}

// safetyScenarios returns the faults after which a takeover may or may not happen. Each occurs
// alone and during each kind of outage.
func safetyScenarios() []outageScenario {
	var scenarios []outageScenario
	for _, f := range []outageScenario{
		{name: "partial partition", fault: homeCutFromMajority},
		{name: "replicas in the minority", fault: replicasCutFromMajority, expect: keepsMemory}, // No takeover is possible.
		{name: "cannot send", fault: homeCannotSend},
		{name: "cannot receive", fault: homeCannotReceive},
		{name: "daemon stopped", fault: homeStopped(devcluster.Daemon)},
		{name: "supervisor stopped", fault: homeStopped(devcluster.Supervisor)},
		{name: "server stopped", fault: homeStopped()},
		{name: "clock stepped forwards", fault: homeClockStepped(clockStep)},
		{name: "clock stepped backwards", fault: homeClockStepped(-clockStep)},
	} {
		if f.expect == nil {
			f.expect = recovers
		}
		// The fault lasts long enough for promises to expire and a takeover to complete.
		scenarios = append(scenarios, outageScenario{name: f.name + " alone", fault: f.fault, lasts: 2 * time.Minute, expect: f.expect})
		for _, outage := range []outageScenario{
			{name: "all links are down", fault: allLinksDown},
			{name: "catalog disks hang", fault: catalogHangs},
			{name: "the majority is dead", fault: majorityKilled},
		} {
			scenarios = append(scenarios, outageScenario{
				name: f.name + " while " + outage.name, fault: f.fault.during(outage.fault), lasts: 2 * time.Minute, expect: f.expect,
			})
		}
	}
	return scenarios
}

// resumes expects the machine and the singleton to be frozen and later resumed, while the stateless
// instances keep executing.
func resumes(r *outageRound, inject outageFault) {
	revert := inject(r)
	r.awaitFrozen()
	r.hold()
	r.awaitHeartbeats(r.web...)
	revert()
	r.logResumeTime()
	r.checkMemoryKept()
	awaitFencedEvent(r.Cluster, r.home, r.began)
}

// resumesConnected is like resumes, and also expects a TCP connection to survive.
func resumesConnected(r *outageRound, inject outageFault) {
	conn := r.connect()
	defer conn.Close()
	resumes(r, inject)
	conn.WaitForProgress()
}

// keepsWriting expects all workloads to keep executing, writing and serving during the fault.
func keepsWriting(r *outageRound, inject outageFault) {
	conn := r.connect()
	defer conn.Close()
	revert := inject(r)
	r.hold()
	r.awaitProgress()
	r.awaitHeartbeats(r.web...)
	conn.WaitForProgress()
	revert()
	r.checkMemoryKept()
	conn.WaitForProgress()
	r.T.Logf("longest pause of the TCP connection: %v", conn.LongestGap().Round(time.Millisecond))
}

// keepsExecuting expects that no workload is frozen, although disk I/O may wait.
func keepsExecuting(r *outageRound, inject outageFault) {
	revert := inject(r)
	r.hold()
	r.awaitHeartbeats(append(r.web, r.db)...)
	if !r.qemu.Executing() {
		r.T.Error("the machine was fenced")
	}
	revert()
	r.checkMemoryKept()
}

// keepsMemory expects only that no workload restarts.
func keepsMemory(r *outageRound, inject outageFault) {
	recovers(r, inject)
	r.checkMemoryKept()
}

// recovers expects only that all workloads run again after the fault.
func recovers(r *outageRound, inject outageFault) {
	revert := inject(r)
	r.hold()
	revert()
}

// isTakenOver expects another server to take over while the originals are frozen. They must be
// killed once their server is back.
func isTakenOver(r *outageRound, inject outageFault) {
	began := time.Now()
	revert := inject(r)
	r.Eventually("another server runs the machine", func() bool {
		return slices.ContainsFunc(r.QEMUs(machine), func(g devcluster.Guest) bool { return g.Server != r.home })
	})
	r.T.Logf("takeover: QEMU runs on another server %v after the fault", time.Since(began).Round(time.Millisecond))
	r.Eventually("both counters were restarted", func() bool {
		machineBoots, _ := r.machineCount.Boots() // checkSafety reports the errors.
		dbBoots, _ := r.dbCount.Boots()
		return len(machineBoots) > 1 && len(dbBoots) > 1
	})
	r.awaitHeartbeats(r.web...)
	r.revertAndAwaitKill(revert)
	awaitFencedEvent(r.Cluster, r.home, r.began)
}

// stopsWhileFrozen stops the machine and the singleton while they are frozen. They must be killed
// instead of resumed, and must find their data at the next start.
func stopsWhileFrozen(r *outageRound, inject outageFault) {
	revert := inject(r)
	r.awaitFrozen()
	r.Argon(r.S(1), "machine", "stop", machine, "--force")
	r.Argon(r.S(1), "app", "stop", singletonApp)
	r.revertAndAwaitKill(revert)
	if left := r.QEMUs(machine); len(left) > 0 {
		r.T.Errorf("the stopped machine has a guest on %s", left[0].Server.Name)
	}
	r.Argon(r.S(1), "machine", "start", machine)
	r.Argon(r.S(1), "app", "start", singletonApp)
}

// isRemovedWhileFrozen removes a second machine and the singleton while they are frozen. They must
// be killed instead of resumed, and a new singleton must find the data on the volume.
func isRemovedWhileFrozen(r *outageRound, inject outageFault) {
	const spare = "spare"
	r.Argon(r.S(1), "machine", "create", spare, "--image", "tiny", "--memory", "128MiB", "--on", r.home.Name)
	r.Healthy(r.S(1), spare)
	revert := inject(r)
	r.awaitFrozen()
	r.Argon(r.S(1), "machine", "rm", spare, "--force", "--yes")
	r.Argon(r.S(1), "app", "rm", singletonApp, "--force", "--yes")
	r.Running(r.S(1), machine, r.home.Name)
	r.revertAndAwaitKill(revert)
	r.Eventually("the removed workloads are gone", func() bool {
		_, errMachine := r.Volume(r.S(1), spare)
		_, errApp := r.View(r.S(1), singletonApp)
		return errMachine != nil && errApp != nil && len(r.QEMUs(spare)) == 0
	})
	r.startSingleton()
}
