package harness

import (
	"cmp"
	"context"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/host/logfile"
)

// Program builds the test app (test/program) once and returns its path.
func Program(t testing.TB) string {
	t.Helper()
	return StaticBinary(t, "program", "./test/program")
}

// StaticBinary builds a statically linked Go program once and returns its path.
func StaticBinary(t testing.TB, name, pkg string) string {
	t.Helper()
	return static(t, name, pkg, "build")
}

// StaticTest is like StaticBinary for a package's test binary.
func StaticTest(t testing.TB, name, pkg string) string {
	t.Helper()
	return static(t, name, pkg, "test", "-c")
}

func static(t testing.TB, name, pkg string, how ...string) string {
	t.Helper()
	path := filepath.Join(Root(t), "build", "test", name)
	built.Lock()
	defer built.Unlock()
	if built.paths[path] {
		return path // Do not rebuild, because other tests may already be using the file.
	}
	cmd := exec.Command("go", append(how, "-trimpath", "-o", path, pkg)...) // The flags match Build.
	cmd.Dir, cmd.Env = Root(t), append(cmd.Environ(), "CGO_ENABLED=0")
	if err := Make(path, cmd); err != nil {
		t.Fatal(err)
	}
	built.paths[path] = true
	return path
}

// built records the binaries that this process has built.
var built = struct {
	sync.Mutex
	paths map[string]bool
}{paths: map[string]bool{}}

// View fetches the API's description of the named app from server s.
func (c *Cluster) View(s *devcluster.Server, name string) (*argonv1.App, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), 10*time.Second)
	defer cancel()
	return client.Get[*argonv1.App](ctx, c.API(s), name)
}

// InstanceSocket returns the current path of the named socket of an app instance on a server, or ""
// if there is none. The path changes each time the instance starts.
func InstanceSocket(s *devcluster.Server, instanceID, name string) string {
	run := filepath.Dir(client.SocketPath(s.Dir))
	sockets, err := filepath.Glob(filepath.Join(run, "machines", instanceID+"-*", "argon", name))
	if err != nil || len(sockets) == 0 {
		return ""
	}
	// Sockets left by a crashed server remain until they are cleaned up, so choose the newest.
	return slices.MaxFunc(sockets, func(a, b string) int {
		return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b))
	})
}

// Get fetches a URL from the clients' network and returns the body, or "" on any failure.
func (c *Cluster) Get(url string) string {
	ctx, cancel := context.WithTimeout(c.T.Context(), 2*time.Second)
	defer cancel()
	transport := &http.Transport{DisableKeepAlives: true, DialContext: c.DialContext}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		c.T.Fatal(err)
	}
	res, err := transport.RoundTrip(req)
	if err != nil {
		return ""
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK {
		return ""
	}
	return strings.TrimSpace(string(body))
}

// Run describes one execution of an instance of the test app: the server that it ran on and the
// interval during which it printed output.
type Run struct {
	Server     string
	Began, End time.Time
	// LongestPause is the longest interval without output.
	LongestPause time.Duration
}

// Runs returns the time interval of each execution of an app instance, on any server. It reads the
// intervals from the container logs that the shims write. The result therefore does not depend on
// the state that the servers had recorded at the time.
func (c *Cluster) Runs(instanceID string) map[string]Run {
	c.T.Helper()
	return c.RunsSince(instanceID, time.Time{})
}

// RunsSince is like Runs, but ignores output from before the given time.
func (c *Cluster) RunsSince(instanceID string, since time.Time) map[string]Run {
	c.T.Helper()
	runs := map[string]Run{}
	for _, s := range c.Servers() {
		logs := container.New(container.Options{Dir: func(id string) string { return filepath.Join(s.Dir, "containers", id) }})
		err := logs.ReadLog(c.T.Context(), instanceID, logfile.Query{Since: since}, func(l container.Line) error {
			words := strings.Fields(l.Text)
			if len(words) != 3 || words[0] != "beat" {
				return nil
			}
			r, known := runs[words[1]]
			if !known {
				r = Run{Server: s.Name, Began: l.Time, End: l.Time}
			}
			r.End, r.LongestPause = l.Time, max(r.LongestPause, l.Time.Sub(r.End))
			runs[words[1]] = r
			return nil
		})
		if err != nil {
			c.T.Fatal(err)
		}
	}
	return runs
}

// ExclusiveRuns returns the executions of an app instance since the given time, oldest first. It
// fails the test if two of them overlapped.
func (c *Cluster) ExclusiveRuns(instanceID string, since time.Time) []Run {
	c.T.Helper()
	runs := slices.SortedFunc(maps.Values(c.RunsSince(instanceID, since)), func(a, b Run) int { return a.Began.Compare(b.Began) })
	var last Run
	for _, run := range runs {
		if run.Began.Before(last.End) {
			c.T.Errorf("the instance ran on %s and %s at the same time, for %v", last.Server, run.Server, last.End.Sub(run.Began))
		}
		last = slices.MaxFunc([]Run{last, run}, func(a, b Run) int { return a.End.Compare(b.End) })
	}
	return runs
}

// File returns the path of a new temporary file with the given content.
func (c *Cluster) File(content string) string {
	c.T.Helper()
	path := filepath.Join(c.T.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		c.T.Fatal(err)
	}
	return path
}
