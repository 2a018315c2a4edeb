package replica_test

import (
	"log/slog"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// gatedFS is a file system that counts the syncs of data files and can block a sync. Once
// gatedFS.hold is set, the next sync sends nil on the channel gatedFS.gate. The sync then waits to
// receive an error from that channel, and returns the error.
type gatedFS struct {
	layer.FS
	syncs atomic.Int32
	hold  atomic.Bool
	gate  chan error
}

type gatedFile struct {
	layer.File
	fs *gatedFS
}

func (g *gatedFS) Open(name string, create bool) (layer.File, error) {
	f, err := g.FS.Open(name, create)
	if err != nil || !strings.HasSuffix(name, ".data") {
		return f, err
	}
	return gatedFile{f, g}, nil
}

func (f gatedFile) Sync() error {
	f.fs.syncs.Add(1)
	if f.fs.hold.Swap(false) {
		f.fs.gate <- nil
		return <-f.fs.gate
	}
	return f.File.Sync()
}

// waitingToSync counts the goroutines that wait to sync. It parses their stacks, because nothing
// else reveals a wait for a mutex.
func waitingToSync() (n int) {
	b := make([]byte, 1<<20)
	for stack := range strings.SplitSeq(string(b[:runtime.Stack(b, true)]), "\n\n") {
		if strings.Contains(stack, "[sync.Mutex.Lock") && strings.Contains(stack, "replica.(*Replica).sync(") {
			n++
		}
	}
	return n
}

// Flushes that arrive while a sync is running all wait for the next sync, because the running sync
// may have missed their writes. If the running sync fails, all of those flushes fail.
func TestFlushesShareASync(t *testing.T) {
	const late = 8
	for outcome, want := range map[error]int32{nil: 2, syscall.EIO: 1} {
		fs := &gatedFS{FS: simfs.New(rand.New(rand.NewPCG(1, 2))), gate: make(chan error)}
		store, err := replica.Open(replica.Options{FS: fs, Dir: "/volumes", ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler)})
		d := &disk{t: t, store: store}
		d.must(err)
		_, err = store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: 1 << 20})
		d.must(err)
		s, _ := d.seal(1)
		d.must(s.WriteAt(sector, 0, 1, false))
		fs.syncs.Store(0)
		fs.hold.Store(true)
		flushed := make(chan error, late+1)
		go func() { flushed <- s.Flush() }()
		<-fs.gate
		d.must(s.WriteAt(sector, 512, 1, false))
		for range late {
			go func() { flushed <- s.Flush() }()
		}
		for waitingToSync()+len(flushed) < late {
			runtime.Gosched()
		}
		fs.gate <- outcome
		for range late + 1 {
			if err := <-flushed; (err == nil) != (outcome == nil) {
				t.Errorf("first sync returned %v, but a flush returned %v", outcome, err)
			}
		}
		if got := fs.syncs.Load(); got != want {
			t.Errorf("first sync returned %v: got %d syncs, want %d", outcome, got, want)
		}
	}
}
