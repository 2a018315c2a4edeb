package random

import (
	"bytes"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"iter"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/test/random/simcluster"
)

var (
	totalOps  = flag.Int("ops", 500, "number of operations")
	firstSeed = flag.Uint64("seed", 1, "seed of the first sequence (0 picks a new seed)")
	shrinking = flag.Duration("shrink", time.Minute, "time limit for shrinking each failing sequence")
	traces    = flag.String("traces", "", "directory in which to save the calls and the server log of each sequence")
)

const (
	sequenceLength = 250
	// checkEvery is the number of steps between two checks, because later steps can hide a violation.
	checkEvery = 10
	// dirVariable marks a child process, and names the directory for its cluster.
	dirVariable = "ARGON_RANDOM_DIR"
	// hangTimeout is the real time after which a cluster without progress counts as hung.
	hangTimeout = time.Minute
	// maxRevision is far above the number of catalog writes that a sequence needs.
	maxRevision = 10_000
)

// TestRandom runs random sequences against simulated servers. Each sequence has its own process, so
// that it can be shrunk even if it ends in a panic or an endless loop.
func TestRandom(t *testing.T) {
	if dir := os.Getenv(dirVariable); dir != "" {
		runChild(t, dir)
		return
	}
	seed := cmp.Or(*firstSeed, uint64(rand.Uint32()))
	t.Logf("first seed: %d", seed)
	for left := *totalOps; left > 0; left, seed = left-sequenceLength, seed+1 {
		steps := Generate(seed, min(left, sequenceLength))
		failure, trace := execute(t, steps)
		if failure != "" {
			t.Errorf("make random SEED=%d OPS=%d: %s", seed, len(steps), failure)
			trace = shortestTrace(t, steps, failure, trace)
		}
		if *traces != "" {
			must(t, os.WriteFile(filepath.Join(*traces, fmt.Sprint(seed)), []byte(trace), 0o600))
		} else if failure != "" {
			t.Fatal(trace)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// failurePattern also matches the log entry of a panic from which a server has recovered.
var failurePattern = regexp.MustCompile(`(FAULT|_test.go:|panic|fatal error|` + controller.MissedMessage + `).*`)

// execute runs a sequence in a child process. It returns the first failure, if any, and the output.
func execute(t *testing.T, steps []Step) (failure, trace string) {
	dir, err := os.MkdirTemp(scratchDir(), "argon-random-")
	must(t, err)
	defer os.RemoveAll(dir)
	input, err := json.Marshal(steps)
	must(t, err)
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestRandom$")
	child.Env = append(os.Environ(), dirVariable+"="+dir, "GOMAXPROCS=1", "GOGC=400")
	child.Stdin = bytes.NewReader(input)
	out, err := child.CombinedOutput()
	if failure = string(failurePattern.Find(out)); failure == "" && err != nil {
		failure = err.Error()
	}
	return failure, string(out)
}

// scratchDir prefers a file system in memory, where fsync costs nothing.
func scratchDir() string {
	if free, _, err := host.AvailableSpace("/dev/shm"); err == nil && free > 4<<30 {
		return "/dev/shm"
	}
	return os.TempDir()
}

// shortestTrace shrinks a failing sequence, and returns the output of the shortest run that fails in the
// same way.
func shortestTrace(t *testing.T, steps []Step, failure, trace string) string {
	class := regexp.MustCompile(`^(\S+ ?){0,3}`).FindString
	deadline := time.Now().Add(*shrinking)
	shrink(steps, func(fewer []Step) bool {
		if time.Now().After(deadline) {
			return false
		}
		again, output := execute(t, fewer)
		if class(again) != class(failure) {
			return false
		}
		trace = output
		return true
	})
	return trace
}

// shrink deletes ever smaller runs of elements for as long as the rest still fails.
func shrink[T any](list []T, fails func([]T) bool) []T {
	for size := len(list) / 2; size > 0; size /= 2 {
		for end := len(list); end > 0; end -= size {
			if fewer := slices.Concat(list[:max(0, end-size)], list[end:]); fails(fewer) {
				list = fewer
			}
		}
	}
	return list
}

// console is the Reporter of a child process, which exits at the first failure.
type console struct{}

func (console) Logf(format string, args ...any) {
	fmt.Println(time.Now().Format("04:05.000"), fmt.Sprintf(format, args...))
}

func (c console) Errorf(format string, args ...any) {
	c.Logf("FAULT "+format, args...)
	os.Exit(1)
}

func runChild(t *testing.T, dir string) {
	var steps []Step
	must(t, json.NewDecoder(os.Stdin).Decode(&steps))
	var ticked atomic.Bool
	go detectHang(&ticked)
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.NewTextHandler(os.Stdout, &slog.HandlerOptions{Level: slog.LevelWarn}))
		c, err := simcluster.Start(t.Context(), dir, log)
		must(t, err)
		go watchCatalog(c.View, &ticked)
		backups := filepath.Join(dir, "backups")
		must(t, os.Mkdir(backups, 0o700))
		tester, err := New(t.Context(), Cluster{
			Servers: c.Servers(), Dial: c.Dial, Crash: c.Crash, Rot: c.Rot, BackupDir: backups, Program: []byte("program"),
		}, console{})
		must(t, err)
		for some := range slices.Chunk(steps, checkEvery) {
			tester.Run(t.Context(), some)
			tester.Check(t.Context())
		}
		tester.Finish(t.Context())
		os.Exit(0)
	})
}

// watchCatalog checks every change of the catalog, and sets ticked while the cluster makes progress.
func watchCatalog(view *catalog.View, ticked *atomic.Bool) {
	before, seconds := view.State(), time.Tick(time.Second)
	for {
		changed := view.Changed()
		after := view.State()
		if err := CheckChange(before, after); err != nil {
			console{}.Errorf("%v", err)
		}
		if after.Revision > maxRevision {
			debug.SetTraceback("all")
			panic(fmt.Sprint("the catalog is being written in a loop: ",
				changedSince(before, &after.Machines), changedSince(before, &after.Volumes), changedSince(before, &after.Apps)))
		}
		before = after
		select {
		case <-changed:
		case <-seconds:
		}
		ticked.Store(true)
	}
}

// changedSince returns the records of a table that were written after the given state.
func changedSince[R record.Named](before *catalog.State, table interface{ Values() iter.Seq[R] }) []R {
	return slices.DeleteFunc(slices.Collect(table.Values()), func(r R) bool {
		return r.GetMeta().GetRevision() <= before.Revision
	})
}

// detectHang runs outside the bubble. An endless loop or a deadlock stops the simulated clock.
func detectHang(ticked *atomic.Bool) {
	for {
		time.Sleep(hangTimeout)
		if !ticked.Swap(false) {
			debug.SetTraceback("all")
			panic("the cluster hangs")
		}
	}
}
