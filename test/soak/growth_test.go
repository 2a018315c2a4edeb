package soak

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/test/harness"
)

const (
	// roundLength is the time between two samples. Each round has its own faults, and ends without any.
	roundLength = 2 * time.Minute
	// maxGrowth is the factor by which a gauge may grow between the middle and the last third of a run. The first
	// third is ignored, because caches and etcd's history are still filling.
	maxGrowth = 1.15
	startTime = "process_start_time_seconds"
	openFDs   = "process_open_fds"
	// liveBytes is the size of the catalog's current keys and values. It shows a smaller leak than the size of the
	// database does, because most of the database is recent history.
	liveBytes = "catalog_live_bytes"
)

var (
	gauges = []string{
		"go_memstats_heap_alloc_bytes", "process_resident_memory_bytes", "go_goroutines", openFDs,
		"etcd_mvcc_db_total_size_in_use_in_bytes",
	}
	replicaFile = regexp.MustCompile(`/volumes/\w+/\d+/(superblock|layer-\d+\.\w+)\n`)
	keyKind     = regexp.MustCompile(`^/argon/(state/)?[^/]+`)
	// survivableFaults break connections and fail requests, but restart no daemon.
	survivableFaults = []Fault{Cut, Part, Mute, Partial, CutAll, Full}
)

// TestSoakGrowth checks that the daemons' memory, goroutines and file descriptors and the catalog's size stay flat
// under the random tester. TestSoakRandom cannot show a leak, because it kills each daemon every few minutes.
//
// With go test -artifacts, it keeps the gauges, and the open files and the profiles of each round, for go tool pprof -base.
func TestSoakGrowth(t *testing.T) {
	if *minutes < 120 {
		t.Skip("needs -minutes 120 or more, because a new cluster grows at first")
	}
	w, during := newSoakEnv(t)
	w.fillLogs()
	samples := map[string][]float64{}
	w.runRandomTester(func() {
		for round := range uint64(during / roundLength) {
			faults := slices.DeleteFunc(Schedule(w.seed+round, servers, roundLength), func(s Step) bool {
				return !slices.Contains(survivableFaults, s.Fault)
			})
			if err := w.runSchedule(t.Context(), faults, roundLength); err != nil {
				t.Error(err)
			}
			w.awaitRecovery()
			replicaFiles := w.saveProfiles(round)
			sums := w.sumMetrics(append(gauges, startTime))
			sums[openFDs] -= float64(replicaFiles) // Their number follows the random number of volumes and snapshots.
			sums[liveBytes] = w.measureCatalog()
			for name, sum := range sums {
				samples[name] = append(samples[name], sum)
			}
		}
	})
	if starts := samples[startTime]; slices.Max(starts) != slices.Min(starts) {
		t.Errorf("a daemon has restarted; the sums of the start times are %.0f", starts)
	}
	var figures bytes.Buffer
	for _, name := range append(gauges, liveBytes) {
		before, after := lastTwoThirds(samples[name])
		fmt.Fprintf(&figures, "%s: median %.0f, then %.0f, of %.0f\n", name, before, after, samples[name])
		if before == 0 || after > maxGrowth*before {
			t.Errorf("%s has grown from %.0f to %.0f", name, before, after)
		}
	}
	t.Log(figures.String())
	if err := os.WriteFile(filepath.Join(t.ArtifactDir(), "gauges.txt"), figures.Bytes(), 0o600); err != nil {
		t.Error(err)
	}
}

// fillLogs fills the event log and the audit log, which would otherwise grow for more than half of the run.
func (w *soakEnv) fillLogs() {
	// An entry is about as large as a real one, so that the logs keep their size when real entries replace it.
	entries := make([]*argonv1.Event, catalog.MaxEvents)
	for i := range entries {
		entries[i] = &argonv1.Event{Kind: "cluster", Reason: "filler", Message: strings.Repeat("x", 140)}
	}
	w.withCatalog("the logs are full", func(ctx context.Context, etcd *clientv3.Client) error {
		store := catalog.NewStore(etcd)
		return errors.Join(store.Events.Append(ctx, entries...), store.Audit.Append(ctx, entries...))
	})
}

// measureCatalog logs the live bytes by kind of key, and returns their sum.
func (w *soakEnv) measureCatalog() (sum float64) {
	var all *clientv3.GetResponse
	w.withCatalog("the catalog is read", func(ctx context.Context, etcd *clientv3.Client) (err error) {
		all, err = etcd.Get(ctx, "", clientv3.WithPrefix())
		return err
	})
	byKind := map[string]int{}
	for _, kv := range all.Kvs {
		size := len(kv.Key) + len(kv.Value)
		byKind[keyKind.FindString(string(kv.Key))] += size
		sum += float64(size)
	}
	w.logf("live bytes of the catalog: %v", byKind)
	return sum
}

// withCatalog connects to the catalog's etcd as the first server, and calls f until it succeeds.
func (w *soakEnv) withCatalog(what string, f func(context.Context, *clientv3.Client) error) {
	self, creds, err := identity.Dir(w.S(1).Dir).Load()
	if err != nil {
		w.T.Fatal(err)
	}
	dial := func(ctx context.Context, address string) (net.Conn, error) { return w.DialContext(ctx, "tcp", address) }
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints: self.Endpoints, TLS: creds.UnconfinedClientTLS(), DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	})
	if err != nil {
		w.T.Fatal(err)
	}
	defer etcd.Close()
	w.Eventually(what, func() bool {
		ctx, cancel := context.WithTimeout(w.T.Context(), time.Minute)
		defer cancel()
		return f(ctx, etcd) == nil // The client logs the error.
	})
}

// saveProfiles also makes each daemon collect garbage, so that its metrics show only the live heap. That takes two
// collections, because a sync.Pool keeps its contents through the first. It returns the sum of countReplicaFiles.
func (w *soakEnv) saveProfiles(round uint64) (replicaFiles int) {
	for _, s := range w.Servers() {
		for _, name := range []string{"goroutine", "heap", "heap"} {
			path := filepath.Join(w.T.ArtifactDir(), fmt.Sprintf("%s-%s-%d.pprof", s.Name, name, round))
			if err := os.WriteFile(path, w.Profile(s, name), 0o600); err != nil {
				w.T.Error(err)
			}
		}
		path := filepath.Join(w.T.ArtifactDir(), fmt.Sprintf("%s-files-%d.txt", s.Name, round))
		files, err := openFiles(s)
		if err := errors.Join(err, os.WriteFile(path, []byte(files), 0o600)); err != nil {
			w.T.Error(err)
		}
		replicaFiles += countReplicaFiles(files)
	}
	return replicaFiles
}

// countReplicaFiles counts the open files that a daemon needs for its replicas. It skips deleted files, and counts each
// file once, so that a leak still shows.
func countReplicaFiles(openFiles string) int {
	needed := map[string]bool{}
	for file := range strings.Lines(openFiles) {
		if replicaFile.MatchString(file) {
			needed[file] = true
		}
	}
	return len(needed)
}

func TestCountReplicaFiles(t *testing.T) {
	const layer = "/s1/volumes/V/1/layer-2.data"
	files := []string{layer, layer, "/s1/volumes/V/1/layer-1.data (deleted)", "/s1/volumes/V/1/superblock", "socket:[7]", ""}
	if n := countReplicaFiles(strings.Join(files, "\n")); n != 2 {
		t.Errorf("counted %d files, want 2", n)
	}
}

// openFiles returns one line for each file descriptor of a server's daemon.
func openFiles(s *devcluster.Server) (string, error) {
	pids, err := s.PIDs(devcluster.Daemon)
	var lines strings.Builder
	for _, pid := range pids {
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, link := range links {
			if target, err := os.Readlink(link); err == nil { // The file may have been closed.
				fmt.Fprintln(&lines, target)
			}
		}
	}
	return lines.String(), err
}

// sumMetrics adds up the servers' values, so that it does not matter where the leader and the workloads run.
func (w *soakEnv) sumMetrics(names []string) map[string]float64 {
	sums := map[string]float64{}
	for _, s := range w.Servers() {
		scrape := w.Metrics(s)
		for _, name := range names {
			sums[name] += harness.NumberAfter(scrape, "\n"+name+" ")
		}
	}
	w.logf("sums of all servers: %v", sums)
	return sums
}

// lastTwoThirds returns the medians of the second and the last third of the samples.
func lastTwoThirds(samples []float64) (second, last float64) {
	n := len(samples) / 3
	median := func(third []float64) float64 { return slices.Sorted(slices.Values(third))[n/2] }
	return median(samples[n : 2*n]), median(samples[len(samples)-n:])
}
