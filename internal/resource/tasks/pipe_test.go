package tasks

import (
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestPipeResumesBeyondFourGiB(t *testing.T) {
	const size = 5 << 30
	p, data, received := newChunkPipe(size), make([]byte, chunkBytes), make(chan uint64, 1)
	go func() {
		var n uint64
		for b, err := p.read(t.Context()); err == nil; b, err = p.read(t.Context()) {
			n += uint64(len(b))
		}
		received <- n
	}()
	for offset := uint64(0); offset < size; offset += chunkBytes {
		for range 2 { // The second write repeats a request whose response was lost.
			if next, err := p.write(t.Context(), offset, data); err != nil || next != offset+chunkBytes {
				t.Fatalf("write at %d = %d, %v", offset, next, err)
			}
		}
	}
	if n := <-received; n != size {
		t.Errorf("received %d bytes", n)
	}
}

func TestPipeRejectsBadChunks(t *testing.T) {
	_, err := newChunkPipe(10).write(t.Context(), 8, make([]byte, 3))
	resourcetest.WantError(t, err, connect.CodeInvalidArgument, "exceeds")
	_, err = newChunkPipe(1<<30).write(t.Context(), 0, make([]byte, chunkBytes+1))
	resourcetest.WantError(t, err, connect.CodeInvalidArgument, "too large")
}

func TestIdlePipeExpiresDespiteProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newChunkPipe(10)
		go func() {
			_, err := p.read(t.Context())
			p.close(err)
		}()
		for _, expired := range []bool{false, true} {
			time.Sleep(uploadIdleTimeout - time.Second)
			if _, err := p.write(t.Context(), 0, nil); (err != nil) != expired {
				t.Errorf("probe returned %v, want expired = %v", err, expired)
			}
		}
	})
}
