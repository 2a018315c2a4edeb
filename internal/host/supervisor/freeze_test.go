package supervisor

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
)

func TestFreezeAndResume(t *testing.T) {
	forEachKillMethod(t, func(t *testing.T, w *harness, groups bool) {
		w.must("ready")
		w.must("deadline 1h")
		guest := w.must("start a")
		if !groups {
			w.must("lower 0s")
			w.waitExited(guest)
			return
		}
		wantFrozen := func(when, want string) {
			t.Helper()
			if got := w.command("frozen"); got != want {
				t.Fatalf("frozen guests %s: %q, want %q", when, got, want)
			}
			w.waitFrozen(guest, strings.Contains(want, "a"))
		}
		w.must("start b")
		w.must("permit b 1h")
		w.must("lower 0s")
		wantFrozen("after the lease has expired", "a")
		if got := w.command("resume a"); !strings.Contains(got, ErrDeadline.Error()) {
			t.Errorf("resume without a lease: %q", got)
		}

		daemon := w.must("pid")
		w.signal(daemon, unix.SIGKILL)
		w.waitExited(daemon)
		wantFrozen("after a daemon restart", "a")

		w.must("deadline 1h")
		wantFrozen("under a new lease", "a")
		if got := w.command("resume a 10m"); !strings.Contains(got, ErrDeadline.Error()) {
			t.Errorf("resume with a check from before the lease: %q", got)
		}
		w.must("resume a")
		wantFrozen("after the resume", "")
		w.must("permit b 0s")
		wantFrozen("after b, which was not resumed, has lost its permit", "b")
	})
}

// A guest that still has a runnable thread when the freeze times out is killed, and the watchdog is
// not fed until it has exited.
func TestIncompleteFreezeEscalates(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	tree, err := cgroup.Open(groupsOf(dir))
	if err != nil {
		t.Fatal(err)
	}
	defer tree.Close()
	thread := proc.NewThread()
	defer thread.Close()
	var clock atomic.Int64
	now := func() time.Duration { return time.Duration(clock.Load()) }
	g := newGuests(now, fakeAlarm{}, proc.Options{Thread: thread, Tree: tree, OnExit: func(proc.Exit) {}, Log: slog.New(slog.DiscardHandler)})
	defer g.Close()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(g.extend(time.Second))
	pids := map[string]int{}
	for _, id := range []string{"frozen", "escaped"} {
		start, err := g.Reserve(id)
		must(err)
		pids[id], err = start(proc.Process{ID: id, Path: "sh", Args: []string{"-c", "while :; do :; done"}, Dir: dir, LogPath: filepath.Join(dir, "log")})
		must(err)
	}
	clock.Store(int64(time.Second))
	must(g.enforce())
	must(g.Thaw("escaped")) // This stands in for a freeze that has no effect.
	w := &harness{t: t}
	w.waitUntil("the frozen guest has left the CPU", func() bool {
		runnable, err := g.Runnable("frozen")
		return err == nil && !runnable
	})

	clock.Add(int64(freezeTimeout))
	must(g.enforce())
	w.waitExited(pids["escaped"])
	w.waitUntil("the watchdog is fed again", g.fenced)
	if !alive(pids["frozen"]) {
		t.Error("the guest that did freeze was killed")
	}
}

// The fence is checked against a model that replays every instant: a guest may execute only if it
// has a permit, or if the lease has been valid at every instant since the guest was last verified.
func TestFenceModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := &fencedGuest{}
		now, deadline, permit, verified := time.Duration(1), time.Duration(4), time.Duration(0), time.Duration(1)
		f := fence{deadline: deadline, guests: map[string]*fencedGuest{"a": g}}
		lastExpired := time.Duration(0) // the last instant at which the lease was seen expired
		observe := func() {
			if now >= deadline {
				lastExpired = now
			}
		}
		soon := func(t *rapid.T) time.Duration { return now + time.Duration(rapid.IntRange(-1, 4).Draw(t, "in")) }
		t.Repeat(map[string]func(*rapid.T){
			"tick":   func(*rapid.T) {},
			"extend": func(t *rapid.T) { until := soon(t); f.extend(now, until); deadline = max(deadline, until) },
			"lower":  func(t *rapid.T) { until := soon(t); f.lower(until); deadline = min(deadline, until); observe() },
			"permit": func(t *rapid.T) { permit = soon(t); f.permit(map[string]time.Duration{"a": permit}) },
			"resume": func(t *rapid.T) {
				checked := now - time.Duration(rapid.IntRange(0, 3).Draw(t, "ago"))
				switch ok := f.resume(now, "a", checked); {
				case ok && (checked < lastExpired || now >= deadline):
					t.Fatalf("resumed at %d with a check from %d, although the lease had expired at %d", now, checked, lastExpired)
				case ok:
					verified = now
				case checked > lastExpired:
					t.Fatalf("refused to resume at %d with a check from %d", now, checked)
				}
			},
			"": func(t *rapid.T) {
				want := now < permit || lastExpired <= verified && now < deadline
				if got := now < f.mayRunUntil(g); got != want {
					t.Fatalf("at %d: may run = %v, want %v", now, got, want)
				}
				if next := f.next(now); want && (next > f.mayRunUntil(g) || next == boottime.Forever) {
					t.Fatalf("at %d: the next enforcement at %d is too late", now, next)
				}
				now++ // The alarm may be late, so nothing calls expire here.
				observe()
			},
		})
	})
}
