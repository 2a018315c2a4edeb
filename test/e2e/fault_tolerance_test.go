package e2e_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	"github.com/argon-cluster/argon/test/harness"
)

var continueFaults = flag.Int("continue-faults", 40, "number of faults in TestFaultToleranceOnDebian")

const protectedIP = "10.91.0.50"

// protectedCluster runs one fault-tolerant machine behind a floating IP.
type protectedCluster struct {
	*harness.Cluster
	tally *harness.Tally
}

// upProtected creates an ordinary machine, connects to it, and only then makes it fault-tolerant.
func upProtected(t *testing.T, o devcluster.Options) *protectedCluster {
	harness.NeedRoot(t)
	o.Netns = true
	c := &protectedCluster{Cluster: harness.Up(t, o)}
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "machine", "create", machine, "--image", "tiny", "--memory", "128MiB", "--replicas", "3")
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	c.Argon(s, "floating-ip", "create", "site", "--network", "office", "--ip", protectedIP, "--to", machine)
	c.connect()
	c.Argon(s, "machine", "set", machine, "--on-failure", "continue")
	c.Argon(s, "wait", "machine", machine)
	c.checkProtected("the wait")
	c.settle("enabling")
	if moves := c.Events(s, "machine-migrated", time.Time{}); len(moves) != 1 {
		t.Errorf("enabling the policy has taken %d migrations, want 1", len(moves))
	}
	return c
}

// checkProtected does not wait.
func (c *protectedCluster) checkProtected(after string) {
	c.T.Helper()
	if m, err := c.Machine(c.S(1), machine); !m.GetStatus().GetProtection().GetProtected() {
		c.T.Errorf("after %s: protection %v, error %v", after, m.GetStatus().GetProtection(), err)
	}
}

func (c *protectedCluster) connect() {
	c.Eventually("the guest has booted", func() bool { return c.Get("http://"+protectedIP+"/") != "" })
	c.tally = c.StartTally(net.JoinHostPort(protectedIP, counter.TallyPort))
	c.tally.WaitForProgress()
}

// settle waits until the machine is protected and responds, and logs its response times.
func (c *protectedCluster) settle(after string, not ...string) (primary, standby *devcluster.Server) {
	c.T.Helper()
	c.tally.WaitForProgress()
	a, b := c.Protected(c.Other(not...), machine, not...)
	c.tally.WaitForProgress()
	waits := c.tally.Waits()
	c.T.Logf("after %s: on %s and %s; median response time %v, longest %v",
		after, a, b, waits[len(waits)/2].Round(time.Millisecond), slices.Max(waits).Round(time.Millisecond))
	return c.ByName(a), c.ByName(b)
}

// serverFault fails a server, and returns the function that repairs it.
type serverFault struct {
	name   string
	inject func(context.Context, *harness.Cluster, *devcluster.Server) (repair func(context.Context) error, err error)
}

var (
	killFault = serverFault{"kill", func(ctx context.Context, _ *harness.Cluster, s *devcluster.Server) (func(context.Context) error, error) {
		return s.Start, s.Kill(ctx)
	}}
	powerFault = serverFault{"power failure", func(ctx context.Context, c *harness.Cluster, s *devcluster.Server) (func(context.Context) error, error) {
		return s.Start, c.PowerCut(ctx, s)
	}}
	partitionFault = serverFault{"partition", func(ctx context.Context, _ *harness.Cluster, s *devcluster.Server) (func(context.Context) error, error) {
		return s.Heal, s.Cut(ctx)
	}}
	hangFault = serverFault{"hang", func(ctx context.Context, _ *harness.Cluster, s *devcluster.Server) (func(context.Context) error, error) {
		return func(context.Context) error { return s.Resume() }, s.Pause(ctx)
	}}
)

// checkpointStep stalls the checkpoints at one of their steps, until release is called.
type checkpointStep struct {
	name  string
	stall func(ctx context.Context, primary, standby *devcluster.Server) (release func() error, err error)
}

var checkpointSteps = []checkpointStep{
	{"at a random moment", func(context.Context, *devcluster.Server, *devcluster.Server) (func() error, error) {
		return func() error { return nil }, nil
	}},
	{"while QEMU is asked for its state", func(ctx context.Context, primary, _ *devcluster.Server) (func() error, error) {
		return primary.Resume, primary.Pause(ctx, devcluster.Guests)
	}},
	{"before the changes arrive", func(ctx context.Context, primary, standby *devcluster.Server) (func() error, error) {
		return func() error { return primary.Unmute(ctx, standby) }, primary.Mute(ctx, standby)
	}},
	{"after a part of the changes", func(ctx context.Context, primary, _ *devcluster.Server) (func() error, error) {
		qdisc := func(args string) error {
			return exec.CommandContext(ctx, "tc", strings.Fields("-n "+primary.Namespace()+" qdisc "+args)...).Run()
		}
		return func() error { return qdisc("del dev eth0 root") }, qdisc("add dev eth0 root tbf rate 1mbit burst 70k latency 1s")
	}},
	{"before the acknowledgement arrives", func(ctx context.Context, primary, standby *devcluster.Server) (func() error, error) {
		return func() error { return standby.Unmute(ctx, primary) }, standby.Mute(ctx, primary)
	}},
}

// at returns a fault that strikes while the checkpoints are stalled at a step.
func (f serverFault) at(step checkpointStep) serverFault {
	const severalCheckpoints = 200 * time.Millisecond
	inject := func(ctx context.Context, c *harness.Cluster, victim *devcluster.Server) (func(context.Context) error, error) {
		primary, standby := c.Protected(victim, machine)
		release, err := step.stall(ctx, c.ByName(primary), c.ByName(standby))
		if err != nil {
			return nil, err
		}
		time.Sleep(severalCheckpoints)
		repair, err := f.inject(ctx, c, victim)
		if victim.Name == standby {
			return repair, errors.Join(err, release())
		}
		// An earlier release could wake up a primary that is meant to hang.
		return func(ctx context.Context) error { return errors.Join(release(), repair(ctx)) }, err
	}
	return serverFault{f.name + " " + step.name, inject}
}

// survive injects a fault into the machine's primary or standby. It repairs the server once the machine is protected without it.
func survive(c *harness.Cluster, f serverFault, ofPrimary bool, settled func(after string, not ...string)) {
	c.T.Helper()
	c.Healthy(c.S(1), machine)
	primary, name := c.Protected(c.S(1), machine)
	role := "standby"
	if ofPrimary {
		name, role = primary, "primary"
	}
	victim := c.ByName(name)
	repair, err := f.inject(c.T.Context(), c, victim)
	must(c.T, err)
	settled(fmt.Sprintf("the %s's %s", role, f.name), name)
	must(c.T, repair(c.T.Context()))
	waitServerReady(c, victim)
	c.Alive(c.Other(name), victim)
}

// TestFaultTolerance keeps one connection to a guest through the loss of its server, of its standby and of its QEMU.
func TestFaultTolerance(t *testing.T) {
	t.Parallel()
	c := upProtected(t, devcluster.Options{Servers: 3})
	c.WatchExclusive(machine, 100*time.Millisecond)
	settled := func(after string, not ...string) { c.settle(after, not...) }
	survive(c.Cluster, killFault, true, settled)
	survive(c.Cluster, hangFault, false, settled)
	survive(c.Cluster, partitionFault, true, settled)

	c.Healthy(c.S(1), machine)
	primary, standby := c.settle("the repair")
	pids, err := primary.PIDs(devcluster.Guests)
	must(t, errors.Join(err, syscall.Kill(pids[0], syscall.SIGKILL)))
	if now := c.Running(c.S(1), machine, primary.Name); now != standby.Name {
		t.Errorf("after the crash of QEMU, the machine runs on %s instead of %s", now, standby.Name)
	}
	c.settle("a crash of QEMU")
}

// TestFaultToleranceLifecycle combines a fault-tolerant machine with the other operations on machines and servers.
func TestFaultToleranceLifecycle(t *testing.T) {
	t.Parallel()
	c := upProtected(t, devcluster.Options{Servers: 3, Disk: 2 << 30})
	run := func(command string) string { return c.Argon(c.S(1), strings.Fields(command)...) }
	// again runs an operation that replaces the standby.
	again := func(what string, do func(primary, standby *devcluster.Server)) {
		primary, standby := c.Protected(c.S(1), machine)
		began := time.Now()
		do(c.ByName(primary), c.ByName(standby))
		c.Eventually("a new standby follows "+what, func() bool { return len(c.Events(c.S(1), "machine-protected", began)) > 0 })
		c.settle(what)
	}
	drain := func(s *devcluster.Server) {
		run("server drain --yes " + s.Name)
		c.checkProtected("the drain of " + s.Name)
		c.Protected(c.S(1), machine, s.Name)
		run("server activate " + s.Name)
	}
	crash := func(s *devcluster.Server) error { return s.Kill(t.Context(), devcluster.Daemon) }
	again("a drain of the primary", func(s, _ *devcluster.Server) { drain(s) })
	again("a drain of the standby", func(_, s *devcluster.Server) { drain(s) })
	again("an upgrade of the primary", func(s, _ *devcluster.Server) { c.ReplaceDaemon(s, (*devcluster.Server).Reload) })
	again("an upgrade of the standby", func(_, s *devcluster.Server) { c.ReplaceDaemon(s, (*devcluster.Server).Reload) })
	again("a crash of the primary's daemon", func(s, _ *devcluster.Server) { c.ReplaceDaemon(s, crash) })
	again("a checkpoint", func(_, _ *devcluster.Server) { run("machine checkpoint " + machine) })
	again("a new disk", func(_, _ *devcluster.Server) {
		run("volume create extra --size 16MiB --replicas 3")
		run("machine set " + machine + " --attach extra")
	})
	again("a larger disk", func(_, _ *devcluster.Server) { run("volume resize extra 32MiB") })
	again("a CD that needs a restart", func(_, _ *devcluster.Server) {
		run("image import iso /usr/lib/memtest86+/memtest86+x64.iso")
		run("machine cd insert " + machine + " iso")
	})
	again("a change of the policy", func(_, _ *devcluster.Server) {
		run("machine set " + machine + " --on-failure restart")
		c.tally.WaitForProgress()
		run("machine set " + machine + " --on-failure continue")
	})

	began := time.Now()
	c.NewBackupTarget()
	run("snapshot create " + machine + " one")
	run("backup create machine/" + machine)
	run("machine pause " + machine)
	run("machine unpause " + machine)
	c.settle("a snapshot, a backup and a pause")
	c.tally.Close()
	c.Console(c.S(1), machine).Send("reboot -f\n")
	c.Eventually("the guest reboots", func() bool { return c.Get("http://"+protectedIP+"/") == "" })
	c.connect()
	if lost := c.Events(c.S(1), "machine-unprotected", began); len(lost) > 0 {
		t.Errorf("the machine has lost its standby: %s", lost[0].GetMessage())
	}
	survive(c.Cluster, powerFault, true, func(after string, not ...string) { c.settle(after, not...) })

	c.tally.Close()
	began = time.Now()
	run("cluster shutdown --yes")
	run("cluster shutdown --cancel")
	c.connect()
	c.settle("a cluster shutdown")
	if forced := c.Events(c.S(1), "machine-stop-forced", began); len(forced) > 0 {
		t.Error("the guest did not shut down cleanly")
	}

	// Without either copy, the machine boots from its disk, with every count that a client has seen.
	c.tally.Close()
	c.Healthy(c.S(1), machine)
	c.Protected(c.S(1), machine)
	seen, err := counter.Parse([]byte(c.Get("http://" + protectedIP + "/")))
	must(t, errors.Join(err, c.PowerCut(t.Context(), c.Servers()...)))
	for _, s := range c.Servers() {
		must(t, s.Start(t.Context()))
	}
	c.connect()
	if now, err := counter.Parse([]byte(c.Get("http://" + protectedIP + "/"))); err != nil || now.Found < seen.Count {
		t.Errorf("after a power failure, the disk has %d instead of %d: %v", now.Found, seen.Count, err)
	}
	c.settle("a power failure of all servers")
}

// TestFaultToleranceOnDebian keeps one session with PostgreSQL through faults of both servers. The session has a counter in
// memory, and commits each of its values. Forty faults cover each combination of a fault, a server and a step.
func TestFaultToleranceOnDebian(t *testing.T) {
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, Disk: 8 << 30})
	s := c.S(1)
	c.Argon(s, "image", "import", "debian", harness.DebianImage(t))
	c.Argon(s, "machine", "create", machine, "--image", "debian", "--memory", "512MiB", "--replicas", "3")
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	c.Argon(s, "floating-ip", "create", "site", "--network", "office", "--ip", protectedIP, "--to", machine)
	db := startSession(c)
	c.Argon(s, "machine", "set", machine, "--on-failure", "continue")
	faults := []serverFault{killFault, powerFault, partitionFault, hangFault}
	for n := range *continueFaults {
		ofPrimary, step := n/len(faults)%2 == 0, checkpointSteps[n%len(checkpointSteps)]
		survive(c, faults[n%len(faults)].at(step), ofPrimary, func(after string, not ...string) {
			db.waitForProgress()
			c.Protected(c.Other(not...), machine, not...)
			db.waitForProgress()
			t.Logf("fault %d, %s: longest pause %v", n+1, after, time.Duration(db.longest.Swap(0)).Round(time.Millisecond))
		})
	}
}

// sqlSession counts in a setting of one PostgreSQL session, and in a table.
type sqlSession struct {
	c              *harness.Cluster
	count, longest atomic.Int64
}

func startSession(c *harness.Cluster) *sqlSession {
	conn := c.ConnectPostgres(protectedIP)
	ctx, cancel := context.WithCancel(c.T.Context())
	_, err := conn.Exec(ctx, "CREATE TABLE t (n bigint PRIMARY KEY, random text); SET my.count = 0")
	must(c.T, err)
	db := &sqlSession{c: c}
	var counting sync.WaitGroup
	counting.Go(func() {
		if err := db.run(ctx, conn); ctx.Err() == nil {
			c.T.Errorf("after %d commits: %v", db.count.Load(), err)
		}
	})
	c.T.Cleanup(func() { cancel(); counting.Wait() })
	db.waitForProgress()
	return db
}

func (db *sqlSession) run(ctx context.Context, conn *pgx.Conn) error {
	const next = `INSERT INTO t VALUES (set_config('my.count', (current_setting('my.count')::bigint + 1)::text, false)::bigint, random())
		RETURNING n, random, coalesce((SELECT random FROM t AS earlier WHERE earlier.n = t.n - 1), '')`
	for last := ""; ; {
		var n int64
		var random, previous string
		asked := time.Now()
		if err := conn.QueryRow(ctx, next).Scan(&n, &random, &previous); err != nil {
			return err
		}
		if n != db.count.Add(1) || previous != last {
			return fmt.Errorf("row %d follows the value %q, but the last commit returned %q", n, previous, last)
		}
		last = random
		db.longest.Store(max(db.longest.Load(), int64(time.Since(asked))))
	}
}

func (db *sqlSession) waitForProgress() {
	before := db.count.Load()
	db.c.Eventually("transactions are committed", func() bool { return db.c.T.Failed() || db.count.Load() > before+10 })
	if db.c.T.Failed() {
		db.c.T.FailNow()
	}
}
