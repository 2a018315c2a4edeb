package e2e_test

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
	"github.com/argon-cluster/argon/test/harness"
	"github.com/argon-cluster/argon/test/soak"
)

// These tests reproduce cases in which other replicated block stores lost user data. Each cites the
// report that it is based on.

// volumeClient is an NBD client of a volume on a server.
type volumeClient struct {
	*nbdclient.Client
	disconnect func() // closes the connection
}

// connectVolume connects to a volume on server s, retrying until it succeeds.
func connectVolume(c *harness.Cluster, s *devcluster.Server, volume string) *volumeClient {
	c.T.Helper()
	var uri string
	var end func()
	c.Eventually(volume+" can be connected on "+s.Name, func() bool {
		var err error
		uri, end, err = c.Connect(s, volume)
		return err == nil
	})
	client, err := nbdclient.DialURI(c.T.Context(), uri)
	if err != nil {
		c.T.Fatal(err)
	}
	return &volumeClient{client, sync.OnceFunc(func() {
		client.Abort()
		end()
	})}
}

// ledgerWriters is a group of goroutines that write single sectors and runs of sectors at random,
// sector-aligned offsets. A soak.Ledger records the writes, so that the volume's content can be
// verified later.
type ledgerWriters struct {
	t     *testing.T
	done  chan struct{}
	wg    sync.WaitGroup
	count atomic.Uint64
}

func startLedgerWriters(t *testing.T, l *soak.Ledger, client *nbdclient.Client) *ledgerWriters {
	w := &ledgerWriters{t: t, done: make(chan struct{})}
	for range 4 {
		w.wg.Go(func() {
			if err := l.Work(client, w.done, func() { w.count.Add(1) }); err != nil {
				t.Error(err)
			}
		})
	}
	return w
}

func (w *ledgerWriters) stop() {
	close(w.done)
	w.wg.Wait()
}

// awaitRequests waits until n more requests have completed.
func (w *ledgerWriters) awaitRequests(c *harness.Cluster, n uint64) {
	c.T.Helper()
	before := w.count.Load()
	c.Eventually("writes make progress", func() bool { return c.T.Failed() || w.count.Load() >= before+n })
}

// checkReplicasIdentical reads the volume from the local replica on each server that has one. The
// data must be identical on all replicas, and must match the writes recorded in l.
func checkReplicasIdentical(c *harness.Cluster, s *devcluster.Server, volume string, l *soak.Ledger) {
	c.T.Helper()
	c.Healthy(s, volume)
	v, err := c.Volume(s, volume)
	if err != nil {
		c.T.Fatal(err)
	}
	var first [sha256.Size]byte
	for i, r := range v.GetStatus().GetReplicas() {
		on := c.ByID(s, r.GetServerId())
		u := connectVolume(c, on, volume)
		if err := l.Verify(u.Client, func() {}); err != nil {
			c.T.Errorf("verify replica on %s: %v", on.Name, err)
		}
		sum := sumOf(c.T, u.Client)
		if i == 0 {
			first = sum
		}
		if sum != first {
			c.T.Errorf("replica on %s differs from the first replica", on.Name)
		}
		u.disconnect()
	}
}

func sumOf(t testing.TB, client *nbdclient.Client) [sha256.Size]byte {
	t.Helper()
	data := make([]byte, client.Size)
	const chunk = 4 << 20
	for off := int64(0); off < client.Size; off += chunk {
		if _, err := client.ReadAt(data[off:min(off+chunk, client.Size)], off); err != nil {
			t.Fatal(err)
		}
	}
	return sha256.Sum256(data)
}

// fillRandom writes n bytes of random data at off and flushes them.
func fillRandom(t *testing.T, client *nbdclient.Client, off, n int64) {
	t.Helper()
	data := make([]byte, 4<<20)
	_, _ = rand.Read(data)
	for end := off + n; off < end; off += int64(len(data)) {
		if _, err := client.WriteAt(data[:min(int64(len(data)), end-off)], off); err != nil {
			t.Fatal(err)
		}
	}
	must(t, client.Flush())
}

// withReplica returns a server that has a replica of the volume, excluding the servers passed as
// the final arguments.
func withReplica(c *harness.Cluster, s *devcluster.Server, volume string, not ...*devcluster.Server) *devcluster.Server {
	c.T.Helper()
	v, err := c.Volume(s, volume)
	if err != nil {
		c.T.Fatal(err)
	}
	for _, r := range v.GetStatus().GetReplicas() {
		on := c.ByID(s, r.GetServerId())
		other := true
		for _, n := range not {
			other = other && n != on
		}
		if other {
			return on
		}
	}
	c.T.Fatalf("no other server has a replica of %s", volume)
	return nil
}

// TestSectorsDuringRebuild writes single sectors at offsets that are not aligned to 4 KiB. It does
// so during the resync of a returning replica, and then during the rebuild of a new replica. In
// other systems, such writes tore 4 KiB blocks and corrupted file systems that use 512-byte
// sectors: longhorn/longhorn#4354, harvester/harvester#2906.
func TestSectorsDuringRebuild(t *testing.T) {
	t.Parallel()
	const size, ledger = 128 << 20, 32 << 20
	c := harness.Up(t, devcluster.Options{Servers: 3, Settings: &argonv1.Settings{ReplicaGrace: durationpb.New(15 * time.Second)}})
	c.Argon(c.S(1), "volume", "create", "data", "--size", "128MiB")
	home := replicaOf(t, c, "data")
	l := soak.NewLedger(1, 0, ledger/soak.CellSize, 1)
	u := connectVolume(c, home, "data")
	fillRandom(t, u.Client, ledger, size-ledger)
	w := startLedgerWriters(t, l, u.Client)
	w.awaitRequests(c, 500)

	away := withReplica(c, home, "data", home)
	for range 2 {
		must(t, away.Kill(t.Context()))
		c.Eventually("the offline replica leaves the in-sync set", func() bool { return inSync(c, home, "data") == 1 })
		w.awaitRequests(c, 500)
		must(t, away.Start(t.Context()))
		w.awaitRequests(c, 100)
		c.Healthy(home, "data")
		w.awaitRequests(c, 100)
	}
	// The server stays down, so another server builds a new replica from scratch.
	must(t, away.Kill(t.Context()))
	c.Eventually("a new replica is in sync", func() bool { return inSync(c, home, "data") == 2 })
	w.awaitRequests(c, 500)
	w.stop()
	u.disconnect()
	must(t, away.Start(t.Context()))
	checkReplicasIdentical(c, home, "data", l)
}

// TestRebootResyncsIncrementally reboots a server, with and without a power cut. Its replica must then
// receive only the data written in the meantime, not the whole volume: longhorn/longhorn#1940.
func TestRebootResyncsIncrementally(t *testing.T) {
	harness.NeedRoot(t)
	const size, ledger, filled = 256 << 20, 8 << 20, 192 << 20
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, Disk: 1 << 30})
	c.Argon(c.S(1), "volume", "create", "data", "--size", "256MiB")
	home := replicaOf(t, c, "data")
	l := soak.NewLedger(1, 0, ledger/soak.CellSize, 1)
	u := connectVolume(c, home, "data")
	fillRandom(t, u.Client, ledger, filled)
	u.disconnect() // after a clean detach, all replicas are known to be identical

	for _, cut := range []bool{true, false} {
		u = connectVolume(c, home, "data")
		w := startLedgerWriters(t, l, u.Client)
		w.awaitRequests(c, 200)
		away := withReplica(c, home, "data", home)
		if cut {
			must(t, c.PowerCut(t.Context(), away))
		} else {
			must(t, away.Kill(t.Context()))
		}
		c.Eventually("the offline replica leaves the in-sync set", func() bool { return inSync(c, home, "data") == 1 })
		w.awaitRequests(c, 200)
		w.stop()
		before, err := away.Received(t.Context())
		must(t, err)
		must(t, away.Start(t.Context()))
		c.Healthy(home, "data")
		after, err := away.Received(t.Context())
		must(t, err)
		// The limit on received bytes leaves room for the 8 MiB range that the writers modify, plus
		// catalog traffic.
		if got := after - before; got > filled/4 {
			t.Errorf("power cut %v: server received %d MiB after returning, but only %d MiB were written meanwhile", cut, got>>20, ledger>>20)
		}
		u.disconnect()
	}
	checkReplicasIdentical(c, home, "data", l)
}

// TestClusterWidePowerLoss cuts the power to all servers at once, which discards unsynced writes,
// including those to file system journals. Whatever the order in which the servers return, all
// flushed data must be available without operator action: longhorn/longhorn#1035, #8403.
func TestClusterWidePowerLoss(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, Disk: 1 << 30})
	ledgers := map[string]*soak.Ledger{}
	for i, replicas := range []string{"1", "2", "3"} {
		name := "r" + replicas
		c.Argon(c.S(1), "volume", "create", name, "--size", "64MiB", "--replicas", replicas)
		ledgers[name] = soak.NewLedger(uint64(i), 0, 16<<20/soak.CellSize, 1)
	}
	for _, order := range [][]int{{1, 2, 3}, {3, 2, 1}, {2, 3, 1}} {
		homes := map[string]*volumeClient{}
		var all []*ledgerWriters
		n := 0
		for name, l := range ledgers {
			n++
			homes[name] = connectVolume(c, c.S(1+n%3), name)
			must(t, l.Verify(homes[name].Client, func() {}))
			all = append(all, writeUntilCut(t, l, homes[name].Client))
		}
		for _, w := range all {
			w.awaitRequests(c, 300)
		}
		must(t, c.PowerCut(t.Context(), c.Servers()...))
		for _, w := range all {
			w.wg.Wait() // the writers exit because their connections have ended
		}
		for name, l := range ledgers {
			homes[name].disconnect()
			l.NotePowerCut()
		}
		startInOrder(t, c, order)
		for name, l := range ledgers {
			checkReplicasIdentical(c, c.S(1), name, l)
		}
	}
}

// writeUntilCut starts writers as startLedgerWriters does, but expects a power cut to break their
// connection.
func writeUntilCut(t *testing.T, l *soak.Ledger, client *nbdclient.Client) *ledgerWriters {
	w := &ledgerWriters{t: t, done: make(chan struct{})}
	for range 4 {
		w.wg.Go(func() {
			err := l.Work(client, w.done, func() { w.count.Add(1) })
			if n := nbdclient.Errno(err); n != 0 && n != proto.ESHUTDOWN || err == nil {
				t.Errorf("before the power cut: %v", err)
			}
		})
	}
	return w
}

// startInOrder starts each server once the previous one responds. The first server cannot make
// progress until there is a quorum.
func startInOrder(t *testing.T, c *harness.Cluster, order []int) {
	t.Helper()
	for _, n := range order {
		must(t, c.S(n).Start(t.Context()))
	}
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	must(t, c.WaitReady(ctx))
}

// TestSnapshotIsPointInTime snapshots a volume under write load. On every server, the snapshot
// must match the volume at a single instant during the call, even after later writes, trims and
// resizes.
func TestSnapshotIsPointInTime(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Loopback)
	c.Argon(c.S(1), "volume", "create", "data", "--size", "64MiB")
	home := replicaOf(t, c, "data")
	l := soak.NewLedger(1, 0, 16<<20/soak.CellSize, 1)
	u := connectVolume(c, home, "data")
	w := startLedgerWriters(t, l, u.Client)
	pictures := make(map[string]*soak.SnapshotModel)
	for _, name := range []string{"a", "b", "c"} {
		w.awaitRequests(c, 500)
		p := l.BeginSnapshot()
		c.Argon(home, "snapshot", "create", "data", name)
		p.Close()
		pictures[name] = p
		w.awaitRequests(c, 500)
	}
	for name, p := range pictures {
		clone := "of-" + name
		c.Argon(home, "volume", "create", clone, "--snapshot", "data/"+name)
		checkCloneMatches(c, home, clone, p)
	}
	w.stop()
	u.disconnect()
	checkReplicasIdentical(c, home, "data", l)
}

// checkCloneMatches checks a clone's contents on each server that has a replica of the clone. The
// contents must be consistent with p, which describes the data that the source snapshot may
// contain.
func checkCloneMatches(c *harness.Cluster, s *devcluster.Server, clone string, p *soak.SnapshotModel) {
	c.T.Helper()
	c.Healthy(s, clone)
	v, err := c.Volume(s, clone)
	if err != nil {
		c.T.Fatal(err)
	}
	for _, r := range v.GetStatus().GetReplicas() {
		on := c.ByID(s, r.GetServerId())
		u := connectVolume(c, on, clone)
		data := make([]byte, p.Size())
		const chunk = 1 << 20
		for off := 0; off < len(data); off += chunk {
			if _, err := u.ReadAt(data[off:min(off+chunk, len(data))], int64(off)); err != nil {
				c.T.Fatal(err)
			}
		}
		if err := p.Check(data); err != nil {
			c.T.Errorf("read %s on %s: %v", clone, on.Name, err)
		}
		u.disconnect()
	}
}

// TestDamagedLayer silently corrupts a layer's data file or its allocation table on one replica. A
// scrub must detect corrupt data and repair it from the replica that matches the recorded
// checksums. A replica with a corrupt table must be distrusted and resynced. In other systems such
// a replica was served and its corruption spread to the volume: longhorn/longhorn#1298.
func TestDamagedLayer(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		file   string // file name within the replica
		off, n int64
		found  string // the expected event
	}{
		"data": {"layer-00000000.data", 24 << 20, 64 << 10, "replica-repaired"},
		// No data depends on the lowest layer's allocation table, because a read always falls
		// through to the lowest layer if no higher layer has the block.
		"table of the lowest layer":  {"layer-00000000.table", 0, 8192, ""},
		"table of the highest layer": {"layer-00000001.table", 0, 8192, "resync-started"},
	} {
		t.Run(name, func(t *testing.T) {
			c := harness.Up(t, devcluster.Options{Servers: 3})
			c.Argon(c.S(1), "volume", "create", "data", "--size", "64MiB")
			home := replicaOf(t, c, "data")
			far := withReplica(c, home, "data", home)
			l := soak.NewLedger(1, 0, 16<<20/soak.CellSize, 1)
			u := connectVolume(c, home, "data")
			fillRandom(t, u.Client, 16<<20, 32<<20)
			w := startLedgerWriters(t, l, u.Client)
			w.awaitRequests(c, 300)
			c.Argon(home, "snapshot", "create", "data", "a")
			w.awaitRequests(c, 300)
			w.stop()
			sum := sumOf(t, u.Client)
			u.disconnect()

			must(t, far.Kill(t.Context()))
			corruptReplicaFile(t, far, tc.file, tc.off, tc.n)
			must(t, far.Start(t.Context()))
			c.Argon(home, "volume", "scrub", "data", "--wait")
			c.Eventually("an event reports "+tc.found, func() bool { return strings.Contains(c.Argon(home, "events"), tc.found) })
			checkReplicasIdentical(c, home, "data", l)
			u = connectVolume(c, far, "data")
			defer u.disconnect()
			if sumOf(t, u.Client) != sum {
				t.Error("volume contents differ from before the corruption")
			}
		})
	}
}

// TestDamagedSnapshot corrupts snapshot-only data on one of two replicas. It then kills the server
// of the good replica. The corrupt data must be neither exported nor copied to a new replica. When
// the good replica returns, the new replica copies the data from it, and a scrub repairs the
// corrupt replica. This is the snapshot equivalent of longhorn/longhorn#1298.
func TestDamagedSnapshot(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3, Settings: &argonv1.Settings{ReplicaGrace: durationpb.New(5 * time.Second)}})
	c.Argon(c.S(1), "volume", "create", "data", "--size", "32MiB")
	home := replicaOf(t, c, "data")
	far := withReplica(c, home, "data", home)
	u := connectVolume(c, home, "data")
	fillRandom(t, u.Client, 0, 32<<20)
	c.Argon(home, "snapshot", "create", "data", "a")
	want := sumOf(t, u.Client)
	fillRandom(t, u.Client, 8<<20, 16<<20)
	u.disconnect()
	file := filepath.Join(t.TempDir(), "a.raw")
	hasEvent := func(reason string) func() bool {
		return func() bool { return strings.Contains(c.Argon(far, "events"), reason) }
	}

	must(t, far.Kill(t.Context()))
	corruptReplicaFile(t, far, "layer-00000000.data", 20<<20, 64<<10)
	must(t, far.Start(t.Context()))
	c.Healthy(far, "data")
	must(t, home.Kill(t.Context()))
	c.Eventually("the cluster has a quorum", func() bool {
		_, err := c.Volume(far, "data")
		return err == nil
	})
	if out := c.ArgonFails(far, "volume", "export", "data/a", file); !strings.Contains(out, "does not match its checksum") {
		t.Errorf("export of a corrupt snapshot: %s", out)
	}
	c.Eventually("an event reports that the source for the new replica is damaged", hasEvent("an absent replica may be intact"))
	if n := inSync(c, far, "data"); n != 1 {
		t.Errorf("%d replicas are in sync, want 1", n)
	}
	must(t, home.Start(t.Context()))
	c.Healthy(far, "data")
	c.Argon(far, "volume", "scrub", "data", "--wait")
	c.Eventually("an event reports the repair", hasEvent("replica-repaired"))

	v, err := c.Volume(far, "data")
	must(t, err)
	for _, r := range v.GetStatus().GetReplicas() {
		on := c.ByID(far, r.GetServerId())
		c.Argon(on, "volume", "export", "data/a", file, "--force")
		got, err := os.ReadFile(file)
		must(t, err)
		if sha256.Sum256(got) != want {
			t.Errorf("export from %s differs from the snapshot", on.Name)
		}
	}
	t.Run("no recorded checksums", func(t *testing.T) { scrubDoesNotGuess(t, c) })
}

// scrubDoesNotGuess corrupts a replica that has no recorded checksums yet. The scrub must report
// the mismatch and leave both replicas unchanged.
func scrubDoesNotGuess(t *testing.T, c *harness.Cluster) {
	s := c.S(1)
	c.Argon(s, "volume", "create", "fresh", "--size", "8MiB", "--replicas", "3") // No server could replace a replica.
	c.Healthy(s, "fresh")
	u := connectVolume(c, s, "fresh")
	fillRandom(t, u.Client, 0, 8<<20)
	u.disconnect()
	v, err := c.Volume(s, "fresh")
	must(t, err)
	var files []string
	for _, r := range v.GetStatus().GetReplicas() {
		files = append(files, filepath.Join(c.ByID(s, r.GetServerId()).Dir, "volumes", v.GetMeta().GetId(), fmt.Sprint(r.GetId()), "layer-00000000.data"))
	}
	holder := c.ByID(s, v.GetStatus().GetReplicas()[1].GetServerId())
	c.Eventually("the volume is detached", func() bool {
		v, err := c.Volume(s, "fresh")
		return err == nil && v.GetStatus().GetClean()
	})
	must(t, holder.Kill(t.Context()))
	corruptFile(t, files[1], 3<<20, 4096)
	checksumFiles, err := filepath.Glob(filepath.Join(filepath.Dir(files[1]), "*.xxh3"))
	must(t, err)
	for _, name := range checksumFiles { // A replica that lacks only some of them is rebuilt instead.
		must(t, os.Remove(name))
	}
	must(t, holder.Start(t.Context()))
	c.Healthy(s, "fresh")
	sums := func() (list [2][sha256.Size]byte) {
		for i, name := range files[:2] {
			b, err := os.ReadFile(name)
			must(t, err)
			list[i] = sha256.Sum256(b)
		}
		return list
	}
	before := sums()
	if out := c.ArgonFails(s, "volume", "scrub", "fresh", "--wait"); !strings.Contains(out, "1 region is damaged, and no replica is known to be good") {
		t.Errorf("scrub: %s", out)
	}
	if sums() != before {
		t.Error("scrub modified a replica")
	}
	c.Eventually("an event reports the mismatch", func() bool { return strings.Contains(c.Argon(s, "events"), "scrub-unresolved") })
}

// corruptReplicaFile writes random bytes into a file of the only replica on server s.
func corruptReplicaFile(t *testing.T, s *devcluster.Server, file string, off, n int64) {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(s.Dir, "volumes", "*", "*", file))
	if err != nil || len(found) != 1 {
		t.Fatalf("%s of the replica on %s: %q, %v", file, s.Name, found, err)
	}
	corruptFile(t, found[0], off, n)
}

// corruptFile writes n random bytes into a file at offset off.
func corruptFile(t *testing.T, file string, off, n int64) {
	t.Helper()
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	must(t, err)
	defer f.Close()
	garbage := make([]byte, n)
	_, _ = rand.Read(garbage)
	_, err = f.WriteAt(garbage, off)
	must(t, err)
}
