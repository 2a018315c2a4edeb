package soak

import (
	"context"
	"crypto/sha256"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var (
	minutes = flag.Float64("minutes", 1, "how long to inject faults, in minutes")
	keys    = flag.Bool("keys", false, "also exercise the app key-value store and a durable queue on the bus")
	seed    = flag.Uint64("seed", 0, "seed for the fault schedule and the written data (0 uses the clock)")
)

const (
	servers    = 5
	diskSize   = 2 << 30
	volumeSize = 64 << 20
	// The writes that the Ledger tracks go to the first half of a volume, and fio uses the second
	// half.
	ledgerSize = 24 << 20
	fioOffset  = volumeSize / 2
)

// soakEnv holds the cluster under test and the workloads that run on it.
type soakEnv struct {
	*harness.Cluster
	seed  uint64
	began time.Time
	jobs  []*job

	// cuts counts the power cuts after which only flushed data is guaranteed.
	cuts atomic.Uint64
	// The next four fields belong to the goroutine that runs the schedule.
	kills        []Incident
	endOverload  func()
	clockStepped map[string]time.Time // start of each server's latest clock step
	clockSteps   []clockStep          // steps that have ended

	mu           sync.Mutex
	activeFaults map[string]int // number of active faults per server
}

// newSoakEnv starts the cluster. It also returns how long to inject faults.
func newSoakEnv(t *testing.T) (*soakEnv, time.Duration) {
	harness.NeedRoot(t)
	for app, pkg := range map[string]string{"fio": "fio", "mkfs.ext4": "e2fsprogs", "ip": "iproute2"} {
		if _, err := exec.LookPath(app); err != nil {
			t.Skipf("needs %s from package %s", app, pkg)
		}
	}
	if *seed == 0 {
		*seed = uint64(time.Now().UnixNano())
	}
	during := time.Duration(*minutes * float64(time.Minute))
	t.Logf("to reproduce: make soak SOAK=%s MINUTES=%v SEED=%d", t.Name(), *minutes, *seed)
	w := &soakEnv{
		Cluster: harness.Up(t, devcluster.Options{Servers: servers, Netns: true, Disk: diskSize, CatalogDisk: true}),
		seed:    *seed, began: time.Now(), activeFaults: make(map[string]int), clockStepped: make(map[string]time.Time),
	}
	w.Argon(w.S(1), "cluster", "set", "--balance", "replicas") // the default setting, which most tests turn off
	return w, during
}

// TestSoak injects every kind of fault into five servers while volumes are written, trimmed and
// flushed, and checks that nothing is lost. Meanwhile a machine with a floating IP migrates, a
// singleton app increments a counter on its volume, and the instances of another app share a
// key-value store and a queue on the bus. The machine and the singleton may lose their memory only
// when their server is killed or another server takes them over.
func TestSoak(t *testing.T) {
	w, during := newSoakEnv(t)
	for i, replicas := range []int{2, 3, 2} {
		name := fmt.Sprint("v", i+1)
		w.Argon(w.S(1), "volume", "create", name, "--size", fmt.Sprintf("%dB", volumeSize), "--replicas", fmt.Sprint(replicas))
		w.jobs = append(w.jobs, newJob(w, i, name))
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var working sync.WaitGroup
	for _, j := range w.jobs {
		working.Go(func() { j.run(ctx) })
	}
	o := newOperator(w)
	v := newFloatingIPWorkload(w, &operator{w: w, rng: rand.New(rand.NewPCG(*seed, 3))})
	r := newSingletonWorkload(w)
	var k *kvWorkload
	var p *queueWorkload
	if *keys {
		k = newKVWorkload(w)
		p = newQueueWorkload(k)
		working.Go(func() { k.run(ctx) })
		working.Go(func() { p.run(ctx) })
		working.Go(func() { p.read(ctx) })
	}
	working.Go(func() { o.run(ctx) })
	working.Go(func() { r.run(ctx) })
	working.Go(func() { v.run(ctx) })
	working.Go(func() { v.watchBoots(ctx) })
	if err := w.runSchedule(ctx, Schedule(*seed, servers, during), during); err != nil {
		t.Error(err)
	}
	w.logf("all faults reverted")
	w.awaitRecovery()
	v.awaitResponse()
	stop()
	working.Wait()
	w.checkRestarts("machine", "web", v.restarts)
	v.checkConnectionSurvives()
	r.checkExclusive()
	if *keys {
		k.check(t.Context())
		p.checkDelivery()
	}
	for _, j := range w.jobs {
		w.check(j)
		w.logf("%s: %v", j.name, j)
		if err := o.check(t.Context(), j); err != nil {
			t.Errorf("%s: %v", j.name, err)
		}
	}
	for _, j := range w.jobs {
		w.checkScrub(j)
		w.checkUsage(j)
	}
	if n := checksumErrors(w.Cluster); n > 0 {
		t.Errorf("%d checksum errors on healthy disks", n)
	}
	w.logf("operator: %v", o.done)
}

// logf logs a message with the time since the start of the test.
func (w *soakEnv) logf(format string, args ...any) {
	w.T.Logf("%8.3fs %s", time.Since(w.began).Seconds(), fmt.Sprintf(format, args...))
}

// awaitRecovery waits until the cluster is ready and each volume has been used again.
func (w *soakEnv) awaitRecovery() {
	ctx, cancel := context.WithTimeout(w.T.Context(), harness.Timeout)
	defer cancel()
	if err := w.WaitReady(ctx); err != nil {
		w.T.Error(err)
	}
	for _, j := range w.jobs {
		before := j.sessions.Load()
		w.Eventually(j.name+" is used by a session that started after the last fault", func() bool { return j.sessions.Load() > before })
	}
}

// check reads an idle volume once on each server that has a replica, so that each pass reads that
// server's own replica. All replicas must match the Ledger and each other.
func (w *soakEnv) check(j *job) {
	w.Healthy(w.S(1), j.name)
	v, err := w.Volume(w.S(1), j.name)
	if err != nil {
		w.T.Error(err)
		return
	}
	sums := make(map[string]string)
	for _, r := range v.GetStatus().GetReplicas() {
		s := w.ByID(w.S(1), r.GetServerId())
		sum, err := w.sum(s, j)
		if err != nil {
			w.T.Errorf("%s, replica %d on %s: %v", j.name, r.GetId(), s.Name, err)
		}
		sums[s.Name] = sum
	}
	if n := len(v.GetStatus().GetReplicas()); n != int(v.GetSpec().GetReplicas()) {
		w.T.Errorf("%s has %d replicas", j.name, n)
	}
	w.logf("%s: %v", j.name, sums)
	for _, sum := range sums {
		for other, s := range sums {
			if s != sum {
				w.T.Errorf("%s: the replica on %s differs from another one: %v", j.name, other, sums)
				return
			}
		}
	}
}

// checkScrub scrubs the volume and checks that the scrub finds no differences.
func (w *soakEnv) checkScrub(j *job) {
	w.Argon(w.S(1), "volume", "scrub", j.name, "--wait")
	v, err := w.Volume(w.S(1), j.name)
	if err != nil {
		w.T.Error(err)
		return
	}
	if s := v.GetStatus().GetScrub(); s.GetRepaired() > 0 || s.GetUnresolved() > 0 {
		w.T.Errorf("%s: a scrub found differences: %v", j.name, s)
	}
}

// checkUsage waits until each replica's reported usage is within 1% of the disk space that its
// files occupy.
func (w *soakEnv) checkUsage(j *job) {
	w.Eventually(j.name+" reports accurate disk usage", func() bool {
		v, err := w.Volume(w.S(1), j.name)
		if err != nil || len(v.GetStatus().GetUsage()) < len(v.GetStatus().GetReplicas()) {
			return false
		}
		for _, u := range v.GetStatus().GetUsage() {
			for _, r := range v.GetStatus().GetReplicas() {
				if r.GetId() != u.GetReplicaId() {
					continue
				}
				s := w.ByID(w.S(1), r.GetServerId())
				dir := filepath.Join(s.Dir, "volumes", v.GetMeta().GetId(), fmt.Sprint(r.GetId()))
				is, told := diskUsage(dir), int64(u.GetUsedBytes())
				if max(is-told, told-is)*100 > is {
					return false
				}
			}
		}
		return true
	})
}

// diskUsage returns the space that the files in a directory occupy, as counted by du.
func diskUsage(dir string) int64 {
	var sum int64
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		var st unix.Stat_t
		if unix.Stat(filepath.Join(dir, e.Name()), &st) == nil {
			sum += st.Blocks * 512
		}
	}
	return sum
}

// sum reads the volume on server s, verifies the part that the Ledger tracks, and returns a
// checksum of the whole volume.
func (w *soakEnv) sum(s *devcluster.Server, j *job) (string, error) {
	ctx, cancel := context.WithTimeout(w.T.Context(), harness.Timeout)
	defer cancel()
	var c *connection
	var err error
	w.Eventually(j.name+" can be connected on "+s.Name, func() bool {
		c, err = connect(ctx, s, j.name)
		return err == nil
	})
	defer c.close()
	client, err := c.dial(ctx)
	if err != nil {
		return "", err
	}
	defer client.Abort()
	if err := j.ledger.Verify(client, func() {}); err != nil {
		return "", err
	}
	hash := sha256.New()
	buf := make([]byte, 1<<20)
	for off := int64(0); off < client.Size; off += int64(len(buf)) {
		p := buf[:min(int64(len(buf)), client.Size-off)]
		if _, err := client.ReadAt(p, off); err != nil {
			return "", fmt.Errorf("read at offset %d: %w", off, err)
		}
		_, _ = hash.Write(p)
	}
	return fmt.Sprintf("%x", hash.Sum(nil)[:8]), nil
}

// allInSync reports whether a volume has at least two replicas and all desired replicas are in
// sync.
func (w *soakEnv) allInSync(name string) bool {
	for _, s := range w.Servers() {
		if w.hasFault(s.Name) {
			continue
		}
		v, err := w.Volume(s, name)
		if err != nil {
			continue
		}
		n := 0
		for _, r := range v.GetStatus().GetReplicas() {
			if r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC {
				n++
			}
		}
		return n >= 2 && n == int(v.GetSpec().GetReplicas())
	}
	return false
}

func (w *soakEnv) hasFault(name string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.activeFaults[name] > 0
}

// firstLines returns the first n lines of text.
func firstLines(text string, n int) string {
	lines := strings.SplitAfterN(text, "\n", n+1)
	return strings.TrimSpace(strings.Join(lines[:min(n, len(lines))], ""))
}
