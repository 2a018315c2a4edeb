package harness

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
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

// Program builds what tests run as a program (test/program), once, and returns its path.
func Program(t testing.TB) string {
	t.Helper()
	return StaticBinary(t, "program", "./test/program")
}

// StaticBinary builds a Go program so that it needs nothing else, once, and returns its path.
func StaticBinary(t testing.TB, name, pkg string) string {
	t.Helper()
	return static(t, name, pkg, "build")
}

// StaticTest does so with the tests of a package.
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
		return path // others read it already
	}
	cmd := exec.Command("go", append(how, "-trimpath", "-o", path, pkg)...) // as in Build
	cmd.Dir, cmd.Env = Root(t), append(cmd.Environ(), "CGO_ENABLED=0")
	if err := Make(path, cmd); err != nil {
		t.Fatal(err)
	}
	built.paths[path] = true
	return path
}

// built are the programs that this process has built.
var built = struct {
	sync.Mutex
	paths map[string]bool
}{paths: map[string]bool{}}

// AppView asks a server for a program's view.
func (c *Cluster) ProgramView(s *devcluster.Server, name string) (*argonv1.AppView, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), 10*time.Second)
	defer cancel()
	res, err := client.Call(ctx, c.API(s).Apps.GetApp, &argonv1.GetAppRequest{Name: name})
	return res.GetApp(), err
}

// CopySocket is one of the sockets that a copy of a program has on a server now, by the copy's id; it
// has others each time that it is started. Empty: there is none.
func CopySocket(s *devcluster.Server, copyID, name string) string {
	run := filepath.Dir(client.SocketPath(s.Dir))
	sockets, err := filepath.Glob(filepath.Join(run, "machines", copyID+"-*", "argon", name))
	if err != nil || len(sockets) == 0 {
		return ""
	}
	// What a server that died has left is there until it is cleared away.
	return slices.MaxFunc(sockets, func(a, b string) int {
		return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b))
	})
}

// Get asks for a page, from where clients of the cluster stand; empty if nobody answers.
func (c *Cluster) Get(url string) string {
	ctx, cancel := context.WithTimeout(c.T.Context(), 2*time.Second)
	defer cancel()
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
		return c.DialContext(ctx, network, address)
	}}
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

// Run is one in which a copy of the test's program printed: from when to when.
type Run struct {
	Server     string
	Began, End time.Time
}

// Runs are those of a copy on all servers, by what their keepers have written down: whatever a
// server believed then.
func (c *Cluster) Runs(copyID string) map[string]Run {
	c.T.Helper()
	runs := map[string]Run{}
	for _, s := range c.Servers() {
		logs := container.New(container.Options{Dir: func(id string) string { return filepath.Join(s.Dir, "containers", id) }})
		err := logs.ReadLog(c.T.Context(), copyID, logfile.Query{}, func(l container.Line) error {
			words := strings.Fields(l.Text)
			if len(words) != 3 || words[0] != "beat" {
				return nil
			}
			r, known := runs[words[1]]
			if !known {
				r = Run{Server: s.Name, Began: l.Time}
			}
			r.End = l.Time
			runs[words[1]] = r
			return nil
		})
		if err != nil {
			c.T.Fatal(err)
		}
	}
	return runs
}
