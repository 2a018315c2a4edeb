package proc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/argon-cluster/argon/internal/host/cgroup"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newProcesses returns a Processes that uses process groups instead of cgroups. The callback is
// used as Options.Allowed.
func newProcesses(t *testing.T, allowed func() error) *Processes {
	t.Helper()
	none, err := cgroup.Open(cgroup.Options{Mounts: "nothing"})
	if err != nil {
		t.Fatal(err)
	}
	thread := NewThread()
	s := New(Options{
		Thread: thread, Tree: none, Env: []string{"A=b"}, Allowed: allowed,
		File: func(string) *os.File { return nil }, OnExit: func(Exit) {}, Log: slog.New(slog.DiscardHandler),
	})
	t.Cleanup(func() {
		s.Close()
		thread.Close()
	})
	return s
}

func always() error { return nil }

func run(t *testing.T, s *Processes, p Process) error {
	t.Helper()
	p.Dir = t.TempDir()
	p.LogPath = filepath.Join(p.Dir, "log")
	start, err := s.Reserve(p.ID)
	if err == nil {
		_, err = start(p)
	}
	return err
}

// A failed start returns the cause and releases the reserved ID.
func TestStartFailure(t *testing.T) {
	s := newProcesses(t, always)
	for want, p := range map[string]Process{
		"executable file not found":       {ID: "a", Path: "no-such-program"},
		`unknown namespace "moon"`:        {ID: "a", Path: "true", Namespaces: []Namespace{"moon"}},
		`no stored file descriptor "web"`: {ID: "a", Path: "true", Files: []string{"web"}},
		"process ID is required":          {Path: "true"},
	} {
		if err := run(t, s, p); err == nil || !strings.Contains(err.Error(), want) || !s.Empty() {
			t.Errorf("got %v, want %q; Empty() = %v", err, want, s.Empty())
		}
	}
}

// A process is killed if permission to run is revoked while it starts.
func TestDisallowedDuringStart(t *testing.T) {
	asked, forbidden := 0, errors.New("too late")
	s := newProcesses(t, func() error {
		if asked++; asked > 1 {
			return forbidden
		}
		return nil
	})
	if err := run(t, s, Process{ID: "a", Path: "sleep", Args: []string{"3600"}}); !errors.Is(err, forbidden) {
		t.Errorf("got %v", err)
	}
	s.Close()
	if exits := s.Exits(); len(exits) != 1 || exits[0] != (Exit{ID: "a", Code: -1, Description: "signal: killed"}) {
		t.Errorf("exits = %v, want one kill", exits)
	}
}

// A process that is killed while it is starting does not survive.
func TestKillDuringStart(t *testing.T) {
	s := newProcesses(t, always)
	start, err := s.Reserve("a")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Reserve("a"); !errors.Is(err, ErrExists) {
		t.Errorf("second Reserve: got %v, want ErrExists", err)
	}
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.Kill(gone, "a"); !errors.Is(err, context.Canceled) {
		t.Errorf("Kill did not wait for the pending start: %v", err)
	}
	dir := t.TempDir()
	if _, err := start(Process{ID: "a", Path: "sleep", Args: []string{"3600"}, Dir: dir, LogPath: filepath.Join(dir, "log")}); err == nil {
		t.Error("start succeeded after Kill")
	}
	s.Close()
}

func TestExits(t *testing.T) {
	var e Exits
	for i := range 2 * maxExits {
		e.Add(Exit{ID: fmt.Sprint(i % (maxExits + 1)), Code: i})
	}
	if got := e.Find(fmt.Sprint(maxExits - 2)); len(e.All()) != maxExits || got == nil || got.Code != 2*maxExits-1 {
		t.Errorf("%d exits retained; most recent is %+v", len(e.All()), got)
	}
	if got := e.Find("nobody"); got != nil {
		t.Errorf("got %+v", got)
	}
}

func TestOtherUsersGetNoSecretVariables(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	s, log := newProcesses(t, always), filepath.Join(t.TempDir(), "log")
	s.opts.Env = []string{"HTTPS_PROXY=http://user:secret@proxy", "TZ=UTC"}
	start, err := s.Reserve("a")
	if err == nil {
		_, err = start(Process{ID: "a", Path: "env", Dir: "/", LogPath: log, User: 12345})
	}
	if err != nil {
		t.Fatal(err)
	}
	<-s.Done("a")
	if got, err := os.ReadFile(log); string(got) != "TZ=UTC\n" {
		t.Errorf("got the environment %q, %v", got, err)
	}
}

// The process writes too much, waits until its log has been emptied, and then shows that it can still write.
func TestLogIsLimited(t *testing.T) {
	s, dir := newProcesses(t, always), t.TempDir()
	script := fmt.Sprintf("head -c %d /dev/zero; for i in $(seq 600); do [ -s log ] || break; sleep 0.1; done; printf end", maxLogBytes+1)
	start, err := s.Reserve("a")
	if err == nil {
		_, err = start(Process{ID: "a", Path: "sh", Args: []string{"-c", script}, Dir: dir, LogPath: filepath.Join(dir, "log")})
	}
	if err != nil {
		t.Fatal(err)
	}
	<-s.Done("a")
	if log, err := os.ReadFile(filepath.Join(dir, "log")); string(log) != "end" {
		t.Errorf("the log has %d bytes: %v", len(log), err)
	}
}
