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

// newProcesses has them in process groups; allowed says whether they may run.
func newProcesses(t *testing.T, allowed func() error) *Processes {
	t.Helper()
	none, err := cgroup.Open(cgroup.Options{Mounts: "nothing"})
	if err != nil {
		t.Fatal(err)
	}
	thread := NewThread()
	s := New(Options{
		Thread: thread, Tree: none, Env: []string{"A=b"}, Allowed: allowed,
		File: func(string) *os.File { return nil }, Ended: func(Exit) {}, Log: slog.New(slog.DiscardHandler),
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

// What can't be started says why, and leaves its place.
func TestDoesNotStart(t *testing.T) {
	s := newProcesses(t, always)
	for want, p := range map[string]Process{
		"executable file not found": {ID: "a", Path: "no-such-program"},
		`no namespace "moon"`:       {ID: "a", Path: "true", Namespaces: []Namespace{"moon"}},
		`nothing is kept as "web"`:  {ID: "a", Path: "true", Files: []string{"web"}},
		"needs an id":               {Path: "true"},
	} {
		if err := run(t, s, p); err == nil || !strings.Contains(err.Error(), want) || !s.Empty() {
			t.Errorf("%v, want %q; nothing is there: %v", err, want, s.Empty())
		}
	}
}

// It may not run any more once it is there: it is ended.
func TestForbiddenMeanwhile(t *testing.T) {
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
	if exits := s.Exits(); len(exits) != 1 || exits[0] != (Exit{ID: "a", Code: -1, How: "signal: killed"}) {
		t.Errorf("it ended so: %v", exits)
	}
}

// A kill that comes while a process is being started ends it.
func TestKilledWhileStarted(t *testing.T) {
	s := newProcesses(t, always)
	start, err := s.Reserve("a")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Reserve("a"); !errors.Is(err, ErrExists) {
		t.Errorf("a second one: %v", err)
	}
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.Kill(gone, "a"); !errors.Is(err, context.Canceled) {
		t.Errorf("it was gone before it was there: %v", err)
	}
	dir := t.TempDir()
	if _, err := start(Process{ID: "a", Path: "sleep", Args: []string{"3600"}, Dir: dir, LogPath: filepath.Join(dir, "log")}); err == nil {
		t.Error("it was started")
	}
	s.Close()
}

func TestExits(t *testing.T) {
	var e Exits
	for i := range 2 * maxExits {
		e.Add(Exit{ID: fmt.Sprint(i % (maxExits + 1)), Code: i})
	}
	if got := e.Find(fmt.Sprint(maxExits - 2)); len(e.All()) != maxExits || got == nil || got.Code != 2*maxExits-1 {
		t.Errorf("%d are kept; the last is %+v", len(e.All()), got)
	}
	if got := e.Find("nobody"); got != nil {
		t.Errorf("got %+v", got)
	}
}
