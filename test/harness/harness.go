// Package harness provides the shared infrastructure of the end-to-end tests: an argon binary built
// from this tree, clusters of real servers, test guests that increment a counter, and watchers that
// poll those counters.
//
// It holds helpers that any end-to-end test may need. Assertions about specific behavior belong in
// test/e2e, and fault injection in internal/cli/devcluster.
package harness

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// Timeout bounds every wait in a test. It detects hangs and is not a performance expectation.
const Timeout = 6 * time.Minute

// Root returns the root directory of the source tree.
func Root(t testing.TB) string {
	t.Helper()
	out, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		t.Fatalf("find module root: %v", err)
	}
	return filepath.Dir(strings.TrimSpace(string(out)))
}

var (
	buildOnce  sync.Once
	binaryPath string
	errBuild   error
)

// Binary builds argon once for all tests of a package.
func Binary(t testing.TB) string {
	t.Helper()
	root := Root(t)
	buildOnce.Do(func() {
		binaryPath = filepath.Join(root, "build", "test", "argon")
		tags := "within"
		if catalog.Lags {
			tags += ",lag"
		}
		within, argon := exec.Command("make", "within"), Build(binaryPath, "-tags", tags)
		within.Dir, argon.Dir = root, root
		errBuild = Make(binaryPath, within, argon)
	})
	if errBuild != nil {
		t.Fatal(errBuild)
	}
	return binaryPath
}

// CrossBinary builds argon for another GOARCH.
func CrossBinary(t testing.TB, architecture string) string {
	t.Helper()
	path := filepath.Join(Root(t), "build", architecture, "argon")
	if err := Make(path, exec.Command("make", "-C", Root(t), "cross-"+architecture)); err != nil {
		t.Fatal(err)
	}
	return path
}

// Package builds the Debian package for x86-64, without the compression that an emulated host would have to undo.
func Package(t testing.TB) string {
	t.Helper()
	path := filepath.Join(Root(t), "bin", "argon_amd64.deb")
	if err := Make(path, exec.Command("make", "-C", Root(t), "deb-amd64", "COMPRESSION=none")); err != nil {
		t.Fatal(err)
	}
	return path
}

// Build returns a command that builds argon from the tree in its working directory. It uses the
// same settings as `make build`, so that the two share the build cache. flags are passed to go
// build.
func Build(output string, flags ...string) *exec.Cmd {
	cmd := exec.Command("go", slices.Concat([]string{"build", "-trimpath", "-ldflags=-w", "-o", output}, flags, []string{"./cmd/argon"})...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	return cmd
}

// NeedRoot skips the test unless it runs as root, which network namespaces and mounts require.
func NeedRoot(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("requires root to create network namespaces")
	}
}

// Cluster is a dev cluster that is stopped when its test ends. Its methods fail the test on error.
type Cluster struct {
	*devcluster.Cluster
	T testing.TB
	// WatchInterval, if positive, overrides how often a new Watcher polls its guest.
	WatchInterval time.Duration
	// hosts are the servers that AddServer has added. They run until the final checks are done.
	hosts []*EmulatedHost
}

// Up starts a cluster. Automatic rebalancing is off unless the test enables it, because most tests
// depend on placement. If the test fails, the events and the tail of each server's log are printed.
func Up(t testing.TB, o devcluster.Options) *Cluster {
	t.Helper()
	c := &Cluster{Cluster: start(t, o), T: t}
	t.Cleanup(c.down)
	return c
}

// start starts a cluster, which the caller must stop. Its directory is temporary unless o names one.
func start(t testing.TB, o devcluster.Options) *devcluster.Cluster {
	t.Helper()
	if o.Binary == "" {
		o.Binary = Binary(t)
	}
	if o.Dir == "" {
		dir, err := os.MkdirTemp("", tempPrefix)
		if err != nil {
			t.Fatal(err)
		}
		o.Dir = dir
	}
	settings := &argonv1.Settings{Balance: argonv1.Balance_BALANCE_OFF}
	proto.Merge(settings, o.Settings)
	o.Settings = settings
	ctx, cancel := context.WithTimeout(t.Context(), Timeout)
	defer cancel()
	dc, err := devcluster.Up(ctx, o)
	if err != nil {
		t.Fatal(err)
	}
	return dc
}

// tempPrefix is the name prefix of the temporary directories that are created for test clusters.
const tempPrefix = "argon-e2e-"

// stop stops a cluster and removes its files.
func stop(c *devcluster.Cluster) error {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	if err := c.Down(ctx, devcluster.KeepNothing); err != nil {
		return fmt.Errorf("stop cluster: %w", err)
	}
	if strings.HasPrefix(filepath.Base(c.Dir()), tempPrefix) {
		return os.RemoveAll(c.Dir())
	}
	return nil
}

// Unmount unmounts dir. It fails the test if the file system is still in use after Timeout.
func Unmount(t testing.TB, dir string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	if err := devcluster.Unmount(ctx, dir); err != nil {
		t.Fatal(err)
	}
}

// For returns a handle to the same cluster for a subtest.
func (c *Cluster) For(t testing.TB) *Cluster { return &Cluster{Cluster: c.Cluster, T: t} }

func (c *Cluster) down() {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	c.check()
	if c.T.Failed() {
		c.logDiagnostics(ctx)
	}
	for _, h := range c.hosts {
		h.close()
	}
	if err := stop(c.Cluster); err != nil {
		c.T.Error(err)
	}
}

// checkLogs fails the test if a server's log shows that the controller missed work. The
// controller should react to each catalog change immediately. It also scans the whole catalog
// periodically. Any work that only this scan finds counts as missed. A panic or a stall that the
// daemon has contained fails the test too.
func (c *Cluster) checkLogs() {
	for _, s := range c.Servers() {
		data, _ := os.ReadFile(s.LogPath())
		for _, message := range []string{controller.MissedMessage, panics.LogMessage, quarantine.StallMessage} {
			if i := bytes.Index(data, []byte(message)); i >= 0 {
				c.T.Errorf("%s: %s", s.Name, data[i:min(len(data), i+3000)])
			}
		}
	}
}

// logDiagnostics logs the events, and the tails of each machine's console and each server's log.
func (c *Cluster) logDiagnostics(ctx context.Context) {
	for _, s := range c.Servers() {
		short, cancel := context.WithTimeout(ctx, 10*time.Second)
		out, err := s.Exec(short, "events")
		cancel()
		if err == nil {
			c.T.Logf("events:\n%s", out)
			c.logConsoles(ctx, s)
			break
		}
	}
	for _, s := range c.Servers() {
		data, _ := os.ReadFile(s.LogPath())
		c.T.Logf("%s (%s), log tail:\n%s", s.Name, s.Address, data[max(0, len(data)-6000):])
	}
}

// S returns the nth server, counting from 1.
func (c *Cluster) S(n int) *devcluster.Server { return c.Servers()[n-1] }

// ByName returns the server with the given name.
func (c *Cluster) ByName(name string) *devcluster.Server {
	c.T.Helper()
	s, err := c.Server(name)
	if err != nil {
		c.T.Fatal(err)
	}
	return s
}

// Other returns a server other than the named ones.
func (c *Cluster) Other(not ...string) *devcluster.Server {
	c.T.Helper()
	for _, s := range c.Servers() {
		if !slices.Contains(not, s.Name) {
			return s
		}
	}
	c.T.Fatalf("no server other than %v", not)
	return nil
}

// Argon runs a CLI command against a server and returns its output.
func (c *Cluster) Argon(s *devcluster.Server, args ...string) string {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), Timeout)
	defer cancel()
	out, err := s.Exec(ctx, args...)
	if err != nil {
		c.T.Fatal(err)
	}
	return out
}

// ArgonFails runs a CLI command that must fail and returns its error message.
func (c *Cluster) ArgonFails(s *devcluster.Server, args ...string) string {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), Timeout)
	defer cancel()
	out, err := s.Exec(ctx, args...)
	if err == nil {
		c.T.Fatalf("argon %s succeeded, want an error:\n%s", strings.Join(args, " "), out)
	}
	return err.Error()
}

// API returns a client for a server's local socket, which is closed when the test ends.
func (c *Cluster) API(s *devcluster.Server) *client.Client {
	c.T.Helper()
	api, err := s.Client()
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(api.Close)
	return api
}

// Machine fetches the API's description of the named machine from server s.
func (c *Cluster) Machine(s *devcluster.Server, name string) (*argonv1.Machine, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), 10*time.Second)
	defer cancel()
	return client.Get[*argonv1.Machine](ctx, c.API(s), name)
}

// Volume fetches the API's description of the named volume from server s.
func (c *Cluster) Volume(s *devcluster.Server, name string) (*argonv1.Volume, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), 10*time.Second)
	defer cancel()
	return client.Get[*argonv1.Volume](ctx, c.API(s), name)
}

// Status fetches the cluster's status from a server.
func (c *Cluster) Status(s *devcluster.Server) (*argonv1.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), 10*time.Second)
	defer cancel()
	return c.API(s).Cluster.Status(ctx, &argonv1.StatusRequest{})
}

// ByID returns the server with the given ID, according to server s.
func (c *Cluster) ByID(s *devcluster.Server, id string) *devcluster.Server {
	c.T.Helper()
	res, err := c.Status(s)
	if err != nil {
		c.T.Fatal(err)
	}
	for _, v := range res.GetServers() {
		if m := v.GetServer().GetMeta(); m.GetId() == id {
			return c.ByName(m.GetName())
		}
	}
	c.T.Fatalf("no server has ID %s", id)
	return nil
}

// Eventually waits until f returns true. The string argument describes the awaited condition.
func (c *Cluster) Eventually(what string, f func() bool) {
	c.T.Helper()
	deadline := time.Now().Add(Timeout)
	for !f() {
		if time.Now().After(deadline) {
			c.T.Fatalf("timed out after %s waiting until %s", Timeout, what)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// Running waits until server s reports that a machine is running, and returns the name of the
// server that runs the machine. The final arguments name servers that do not count: Running keeps
// waiting while the machine runs on one of them.
func (c *Cluster) Running(s *devcluster.Server, machine string, not ...string) string {
	c.T.Helper()
	on := ""
	c.Eventually("machine "+machine+" is running (not on "+strings.Join(not, ", ")+")", func() bool {
		m, err := c.Machine(s, machine)
		if err != nil || m.GetStatus().GetState() != argonv1.MachineState_MACHINE_STATE_RUNNING {
			return false
		}
		on = m.GetStatus().GetServerName()
		return !slices.Contains(not, on)
	})
	return on
}

// Healthy waits until a volume has all its replicas in sync.
func (c *Cluster) Healthy(s *devcluster.Server, volume string) {
	c.T.Helper()
	c.Eventually("volume "+volume+" is healthy", func() bool {
		v, err := c.Volume(s, volume)
		return err == nil && v.GetStatus().GetHealth() == argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY
	})
}

// Alive waits until s reports that the other given server holds its lease. Tests must wait for the
// lease explicitly. A server that has just started can respond to requests and have in-sync
// replicas before it has its lease.
func (c *Cluster) Alive(s, server *devcluster.Server) {
	c.T.Helper()
	c.Eventually(server.Name+" has its lease", func() bool {
		res, _ := c.Status(s)
		return slices.ContainsFunc(res.GetServers(), func(v *argonv1.ServerView) bool {
			return v.GetAlive() && v.GetServer().GetMeta().GetName() == server.Name
		})
	})
}
