package e2e_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestInterruptedClusterShutdown interrupts a shutdown while the low-priority app is stopping and
// the high-priority app still runs. Afterwards, both must run again with all acknowledged writes.
func TestInterruptedClusterShutdown(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	whole := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, Disk: 1 << 30})
	counters := []*harness.Watcher{
		runCounterApp(whole, "low", 8081, "--priority", "low", "--env", slowStop, "--stop-timeout", "10m"),
		runCounterApp(whole, "high", 8082, "--priority", "high"),
	}
	for _, tt := range []struct {
		name      string
		interrupt func(*harness.Cluster, *shutdownCommand)
	}{
		{"command is interrupted", shutdownCommandIsInterrupted},
		{"leader is killed", shutdownLeaderIsKilled},
		{"power is lost", shutdownLosesPower},
	} {
		ok := t.Run(tt.name, func(t *testing.T) {
			c := whole.For(t)
			tt.interrupt(c, beginShutdown(c, c.Other(leaderOf(c, c.S(1)).Name)))
			c.Eventually("the shutdown has ended", func() bool {
				res, err := c.Status(c.S(1))
				return err == nil && res.GetState() == argonv1.ClusterState_CLUSTER_STATE_READY && res.GetShutdown() == nil
			})
			for i, name := range []string{"low", "high"} {
				awaitCount(c, counters[i], 10)
				c.Healthy(c.S(1), name)
			}
		})
		if !ok {
			return // Later cases would fail too.
		}
	}
}

// shutdownCommandIsInterrupted presses Ctrl-C. The shutdown must complete without the command.
func shutdownCommandIsInterrupted(c *harness.Cluster, cmd *shutdownCommand) {
	must(c.T, cmd.process.Signal(os.Interrupt))
	if out, err := cmd.wait(); err == nil || !strings.Contains(out, "the shutdown continues") {
		c.T.Errorf("the interrupted command returned %v and printed:\n%s", err, out)
	}
	if out := c.Argon(cmd.server, "status"); !strings.Contains(out, "stopping 2 workloads: low, high") {
		c.T.Errorf("status does not show the shutdown:\n%s", out)
	}
	finishSlowStop(c)
	c.Eventually("the shutdown is complete", func() bool {
		return strings.Contains(c.Argon(cmd.server, "status"), "all workloads have stopped")
	})
	c.Argon(cmd.server, "cluster", "shutdown", "--yes")
	if events := c.Events(cmd.server, "cluster-shutdown-started", time.Time{}); len(events) != 1 {
		c.T.Errorf("repeating the command left %d events for the start of the shutdown, want 1", len(events))
	}
	c.Argon(cmd.server, "cluster", "shutdown", "--cancel")
}

// shutdownLeaderIsKilled kills the leader's server. The next leader must complete the shutdown, and
// the command must warn if the lost server had a workload.
func shutdownLeaderIsKilled(c *harness.Cluster, cmd *shutdownCommand) {
	leader := leaderOf(c, cmd.server)
	hadWorkload := slices.ContainsFunc([]string{"low", "high"}, func(app string) bool { return appServer(c, app) == leader })
	must(c.T, leader.Kill(c.T.Context()))
	finishSlowStop(c)
	out, err := cmd.wait()
	c.T.Logf("killed %s; the command printed:\n%s", leader.Name, out)
	if warned := strings.Contains(out, "server "+leader.Name+" is unreachable"); err != nil || warned != hadWorkload || !strings.Contains(out, "can be powered off") {
		c.T.Errorf("the command returned %v, want success (with a warning: %v)", err, hadWorkload)
	}
	must(c.T, leader.Start(c.T.Context()))
	c.Argon(cmd.server, "cluster", "shutdown", "--cancel")
}

// shutdownLosesPower cuts the power of all servers. Their restart must end the shutdown, and the
// command must not claim that it was completed.
func shutdownLosesPower(c *harness.Cluster, cmd *shutdownCommand) {
	must(c.T, c.PowerCut(c.T.Context(), c.Servers()...))
	for _, s := range c.Servers() {
		must(c.T, s.Start(c.T.Context()))
	}
	if out, err := cmd.wait(); err == nil || !strings.Contains(out, "the servers have restarted") {
		c.T.Errorf("the command returned %v and printed:\n%s", err, out)
	}
}

// shutdownCommand is a running `argon cluster shutdown`.
type shutdownCommand struct {
	server  *devcluster.Server
	process *os.Process
	// wait returns the rest of the output once the command has exited.
	wait func() (string, error)
}

// beginShutdown starts the command, and returns when it waits for both apps.
func beginShutdown(c *harness.Cluster, s *devcluster.Server) *shutdownCommand {
	c.T.Helper()
	cmd := s.Command(c.T.Context(), "cluster", "shutdown", "--yes", "--timeout", harness.Timeout.String())
	pipe, err := cmd.StdoutPipe()
	must(c.T, err)
	cmd.Stderr = cmd.Stdout
	must(c.T, cmd.Start())
	output := bufio.NewReader(pipe)
	for printed := ""; !strings.Contains(printed, "stopping 2 workloads: low, high"); {
		line, err := output.ReadString('\n')
		if printed += line; err != nil {
			c.T.Fatalf("cluster shutdown exited early (%v):\n%s", cmd.Wait(), printed)
		}
	}
	return &shutdownCommand{s, cmd.Process, func() (string, error) {
		rest, _ := io.ReadAll(output)
		return string(rest), cmd.Wait()
	}}
}

// slowStop is the environment variable that keeps the test app running until finishSlowStop.
const slowStop = "SLOW_STOP=1"

// finishSlowStop lets the app that has the slowStop variable exit, if it is running.
func finishSlowStop(c *harness.Cluster) {
	c.T.Helper()
	for _, s := range c.Servers() {
		pids, err := s.PIDs(devcluster.Guests)
		must(c.T, err)
		for _, pid := range pids {
			if env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)); bytes.Contains(env, []byte(slowStop)) {
				must(c.T, syscall.Kill(pid, syscall.SIGUSR1))
			}
		}
	}
}

// runCounterApp runs a singleton that counts on a volume of the same name, and watches its count.
func runCounterApp(c *harness.Cluster, name string, port int, flags ...string) *harness.Watcher {
	c.T.Helper()
	c.Argon(c.S(1), slices.Concat([]string{
		"app", "run", name, harness.Program(c.T), "--singleton", "--memory", "64MiB",
		"--volume", name + ":/data,size=64MiB", "--publish", fmt.Sprint(port, ":80"),
	}, flags, []string{"--", "count"})...)
	w := c.WatchPage(port, "count", c.Servers()...)
	awaitCount(c, w, 10)
	c.Healthy(c.S(1), name)
	return w
}

// appServer returns the server of a singleton's instance.
func appServer(c *harness.Cluster, app string) *devcluster.Server {
	c.T.Helper()
	v, err := c.View(c.S(1), app)
	must(c.T, err)
	return c.ByName(v.GetStatus().GetInstances()[0].GetStatus().GetServerName())
}
