package nbd_test

import (
	"io"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// blockingDevice simulates a hung disk. An inline request at offset 0 completes, as if another
// replica had served it, but the goroutine that submitted it stays blocked.
type blockingDevice struct {
	volume.Device
	until   <-chan struct{}
	blocked *atomic.Int32
}

func (d blockingDevice) Submit(r *volume.Request) {
	keeps := r.Inline && r.Off == 0
	if keeps {
		d.blocked.Add(1)
	}
	if d.Device.Submit(r); keeps {
		<-d.until
	}
}

// TestDiskBlocksReader checks that a disk that blocks the reader goroutine does not delay later
// requests, batched replies or server shutdown.
func TestDiskBlocksReader(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // Disable helpers.
	var kept atomic.Int32
	path, server := serve(t, blockingDevice{memDevice(t), t.Context().Done(), &kept})
	c := dial(t, path, nbdclient.Options{})
	var reads sync.WaitGroup
	for i := range int64(64) {
		reads.Go(func() {
			if _, err := c.ReadAt(make([]byte, 512), i%20*512); err != nil {
				t.Error(err)
			}
		})
	}
	reads.Wait()
	if kept.Load() > 1 {
		t.Errorf("%d readers blocked in the disk, want at most 1", kept.Load())
	}
	if err := server.Close(); err != nil {
		t.Error(err)
	}
}

// burst sends requests with one system call and waits for all replies.
func burst(t *testing.T, path string, cmd proto.Command, requests int) {
	t.Helper()
	const size, simpleReply = 512, 16
	conn, _, _, err := nbdclient.DialFile(t.Context(), path, nbdclient.Options{Simple: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	var out []byte
	answers := make([]byte, requests*simpleReply)
	for i := range requests {
		out = proto.Request{Command: cmd, Cookie: uint64(i), Len: size}.Append(out)
		if cmd == proto.CmdWrite {
			out = append(out, make([]byte, size)...)
		} else {
			answers = append(answers, make([]byte, size)...)
		}
	}
	if _, err := conn.Write(out); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(conn, answers); err != nil {
		t.Fatal(err)
	}
}

// TestDiskBlocksHelpers checks that a burst of reads is spread across CPUs, and that the remaining
// reads of each batch complete even if a disk blocks every worker.
func TestDiskBlocksHelpers(t *testing.T) {
	const cores = 3
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(cores))
	var kept atomic.Int32
	path, _ := serve(t, blockingDevice{memDevice(t), t.Context().Done(), &kept})
	if burst(t, path, proto.CmdRead, 200); kept.Load() != cores {
		t.Errorf("%d goroutines blocked in the disk, want %d", kept.Load(), cores)
	}
}

// The reader does not run a write on its own goroutine while more requests are buffered.
func TestQueuedWritesAreNotInline(t *testing.T) {
	var lent atomic.Int32
	over := make(chan struct{})
	close(over) // This disk never blocks.
	path, _ := serve(t, blockingDevice{memDevice(t), over, &lent})
	if burst(t, path, proto.CmdWrite, 16); lent.Load() != 1 {
		t.Errorf("%d writes ran on the reader's goroutine, want only the last one", lent.Load())
	}
}
