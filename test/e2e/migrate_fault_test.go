package e2e_test

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var everyStep = flag.Bool("every-step", false, "in TestMigrationFaults, inject each fault at every migration step instead of at one")

// testMigration is a migration in progress.
type testMigration struct {
	c    *harness.Cluster
	from *devcluster.Server
	to   *devcluster.Server
	// third is the server that is not involved in the migration.
	third *devcluster.Server
	api   *client.Client // client of third
	id    string
}

// migrationSteps lists the steps of a migration. Each has a predicate that reports, from the
// machine and volume records, whether the migration has reached or passed that step.
var migrationSteps = []struct {
	name string
	at   func(m *argonv1.Machine, v *argonv1.Volume) bool
}{
	{"the target is preparing", func(*argonv1.Machine, *argonv1.Volume) bool { return true }},
	{"state is being copied", func(m *argonv1.Machine, _ *argonv1.Volume) bool {
		return m.GetStatus().GetMigration().GetPhase() == argonv1.MigrationPhase_MIGRATION_PHASE_COPYING
	}},
	{"the disk is detached", func(_ *argonv1.Machine, v *argonv1.Volume) bool { return v.GetStatus().GetAttachment() == nil }},
	{"the migration has completed", func(m *argonv1.Machine, _ *argonv1.Volume) bool { return m.GetStatus().GetMigration() == nil }},
}

// migrationFaults lists the faults to inject into the participants of a migration.
var migrationFaults = []struct {
	name string
	// step is the step at which the fault is injected, unless -every-step is set.
	step int
	do   func(t *testing.T, j *testMigration)
	// repair undoes the fault. It is nil if recovery is automatic.
	repair func(t *testing.T, j *testMigration)
	// The root field is true if the fault requires network namespaces, and therefore root
	// privileges.
	root bool
	// targetOnly is true if the fault affects only the target server, so the guest must not
	// restart.
	targetOnly bool
}{
	{name: "the source's daemon is killed", step: 1, do: func(t *testing.T, j *testMigration) { must(t, j.from.Kill(t.Context(), devcluster.Daemon)) }},
	{name: "the target's daemon is killed", step: 3, do: func(t *testing.T, j *testMigration) { must(t, j.to.Kill(t.Context(), devcluster.Daemon)) }},
	{name: "the target's QEMU is killed", step: 2, targetOnly: true, do: func(t *testing.T, j *testMigration) { must(t, j.to.Kill(t.Context(), devcluster.Guests)) }},
	{
		name: "the link is cut", step: 2, root: true, targetOnly: true,
		do: func(t *testing.T, j *testMigration) {
			must(t, j.from.Mute(t.Context(), j.to))
			must(t, j.to.Mute(t.Context(), j.from))
		},
		repair: func(t *testing.T, j *testMigration) {
			must(t, j.from.Unmute(t.Context(), j.to))
			must(t, j.to.Unmute(t.Context(), j.from))
		},
	},
	{name: "the source's QEMU is killed", step: 2, do: func(t *testing.T, j *testMigration) { must(t, j.from.Kill(t.Context(), devcluster.Guests)) }},
	{
		name: "the leader dies", step: 0,
		do: func(t *testing.T, j *testMigration) { must(t, j.leader().Kill(t.Context())) },
		repair: func(t *testing.T, j *testMigration) {
			for _, s := range j.c.Servers() {
				if now, err := s.Condition(); err != nil || now == "stopped" {
					must(t, s.Start(t.Context()))
				}
			}
		},
	},
}

// leader returns the current leader, as reported by the server that is not involved in the
// migration.
func (j *testMigration) leader() *devcluster.Server { return leaderOf(j.c, j.third) }

// TestMigrationFaults injects a fault into one of the participants of a migration, at a chosen
// step. Whatever the outcome of the migration, exactly one guest must run in the end, with the last
// acknowledged counter value on its disk. A failure on the target server must not restart the
// guest.
func TestMigrationFaults(t *testing.T) {
	root := os.Geteuid() == 0
	// Use a lease long enough for a killed daemon to restart on a slow host.
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: root, Settings: &argonv1.Settings{Lease: durationpb.New(6 * time.Second)}})
	startCounter(t, c, "3")
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 3)
	t.Run("refused", func(t *testing.T) { refuseMigrations(t, c) })
	for _, fault := range migrationFaults {
		for at, step := range migrationSteps {
			if !*everyStep && at != fault.step {
				continue
			}
			ok := t.Run(fault.name+", when "+step.name, func(t *testing.T) {
				if fault.root && !root {
					t.Skip("requires root to cut links")
				}
				j := startMigration(t, c)
				j.await(step.at)
				boot := lastBoot(t, w)
				fault.do(t, j)
				if fault.repair != nil {
					j.awaitEnd(w)
					fault.repair(t, j)
				}
				r := j.awaitEnd(w)
				t.Logf("from %s to %s: %q, boot %s", j.from.Name, j.to.Name, r.GetFailure(), lastBoot(t, w))
				if now := lastBoot(t, w); fault.targetOnly && r.GetFailure() != "" && now != boot {
					t.Errorf("machine stayed on %s but was restarted: boot %s, then %s", j.from.Name, boot, now)
				}
				checkBootOrder(t, w)
			})
			if !ok {
				return
			}
		}
	}
}

// startMigration requests a live migration. It prefers the cluster's leader as the target server. A
// test that cuts the link between source and target then also separates the source from the leader.
func startMigration(t *testing.T, c *harness.Cluster) *testMigration {
	t.Helper()
	for _, s := range c.Servers() {
		c.Healthy(s, machine)
	}
	from := c.ByName(c.Running(c.S(1), machine))
	i := slices.Index(c.Servers(), from)
	j := &testMigration{c: c, from: from, to: c.Servers()[(i+1)%3], third: c.Servers()[(i+2)%3]}
	if leaderOf(c, from) == j.third {
		j.to, j.third = j.third, j.to
	}
	c.Alive(j.third, j.to)
	j.api = c.API(j.third)
	res, err := j.api.Machines.MigrateMachine(t.Context(), &argonv1.MigrateMachineRequest{
		Name: machine, ToServer: j.to.Name, Timeout: durationpb.New(8 * time.Second),
	})

	must(t, err)
	j.id = res.GetMachine().GetStatus().GetMigration().GetId()
	return j
}

// await polls until the migration reaches a step or ends.
func (j *testMigration) await(at func(*argonv1.Machine, *argonv1.Volume) bool) {
	j.c.T.Helper()
	deadline := time.Now().Add(harness.Timeout)
	for time.Now().Before(deadline) {
		m, err := client.Get[*argonv1.Machine](j.c.T.Context(), j.api, machine)
		must(j.c.T, err)
		v, err := client.Get[*argonv1.Volume](j.c.T.Context(), j.api, machine)
		must(j.c.T, err)
		record := m
		if record.GetStatus().GetMigration().GetId() != j.id || at(record, v) {
			return
		}
	}
	j.c.T.Fatal("timed out waiting for the migration step")
}

// awaitEnd waits until the migration has ended and exactly one guest is incrementing the counter,
// and returns the migration report.
func (j *testMigration) awaitEnd(w *harness.Watcher) (r *argonv1.MigrationReport) {
	j.c.T.Helper()
	var alive *devcluster.Server
	for _, s := range j.c.Servers() {
		if now, err := s.Condition(); err == nil && now == "running" {
			alive = s
		}
	}
	j.c.Eventually("the migration has ended", func() bool {
		v, err := j.c.Machine(alive, machine)
		r = v.GetStatus().GetLastMigration()
		return err == nil && v.GetStatus().GetMigration() == nil && r.GetId() == j.id
	})
	j.c.Running(alive, machine)
	awaitSingleGuest(j.c)
	awaitCount(j.c, w, 3)
	return r
}

// refuseMigrations checks that invalid migrations are rejected, and cancels a valid one.
func refuseMigrations(t *testing.T, c *harness.Cluster) {
	from := c.ByName(c.Running(c.S(1), machine))
	other := c.Other(from.Name)
	third := c.Other(from.Name, other.Name)
	for _, r := range []struct{ says, to string }{
		{"the machine is already running there", from.Name},
		{`server "nowhere" does not exist`, "nowhere"},
	} {
		if line := c.ArgonFails(other, "machine", "migrate", machine, "--to", r.to); !strings.Contains(line, r.says) {
			t.Errorf("migrate to %s: %s", r.to, line)
		}
	}
	if line := c.ArgonFails(other, "machine", "migrate", machine, "--cancel"); !strings.Contains(line, "is not being migrated") {
		t.Errorf("cancel without a migration: %s", line)
	}
	c.Argon(other, "server", "drain", third.Name, "--yes")
	if line := c.ArgonFails(other, "machine", "migrate", machine, "--to", third.Name); !strings.Contains(line, "drained") {
		t.Errorf("migrate to a drained server: %s", line)
	}
	c.Argon(other, "server", "activate", third.Name)
	c.Argon(other, "machine", "create", "stopped", "--image", "tiny", "--memory", "64MiB", "--stopped")
	if line := c.ArgonFails(other, "machine", "migrate", "stopped"); !strings.Contains(line, "is not running") {
		t.Errorf("migrate a stopped machine: %s", line)
	}
	c.Argon(other, "machine", "rm", "stopped")

	// A second migration request must be rejected while the first migration is in progress. It is
	// accepted only if the first migration has already finished. The test then cancels the
	// migration.
	c.Argon(other, "machine", "migrate", machine, "--to", other.Name, "--no-wait")
	if out, err := other.Exec(t.Context(), "machine", "migrate", machine, "--to", third.Name); err == nil {
		t.Logf("the first migration finished before the second request:\n%s", out)
	} else if !strings.Contains(err.Error(), "is already being migrated to server "+other.Name) {
		t.Errorf("second migration request: %v", err)
	}
	if out, err := other.Exec(t.Context(), "machine", "migrate", machine, "--cancel"); err != nil && !strings.Contains(err.Error(), "too late") &&
		!strings.Contains(err.Error(), "is not being migrated") {
		t.Errorf("cancel migration: %v\n%s", err, out)
	}
	c.Eventually("no migration is in progress", func() bool {
		m, err := c.Machine(other, machine)
		return err == nil && m.GetStatus().GetMigration() == nil
	})
	awaitSingleGuest(c)
}
