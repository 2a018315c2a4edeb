package bus

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"
)

var errBacklogFull = errors.New("too much unread data on the connection between a message bus and a broker")

// backlog is a bounded buffer between a nats-server and a slower reader. A nats-server buffers
// without limit for a leaf node connection, so its output must be read immediately.
type backlog struct {
	limit int

	mu       sync.Mutex
	readable sync.Cond
	chunks   net.Buffers
	size     int
	err      error
}

func newBacklog(limit int) *backlog {
	b := &backlog{limit: limit}
	b.readable.L = &b.mu
	return b
}

// fill reads from src until a read fails or the limit is exceeded. It then discards the unread data
// and returns the error. All later calls to Read return the same error.
func (b *backlog) fill(src io.Reader) error {
	for buf := make([]byte, relayBuffer); ; {
		n, err := src.Read(buf)
		b.mu.Lock()
		b.chunks = append(b.chunks, bytes.Clone(buf[:n]))
		if b.size += n; b.size > b.limit {
			err = errBacklogFull
		}
		if b.err = err; err != nil {
			b.chunks = nil
		}
		b.mu.Unlock()
		b.readable.Signal()
		if err != nil {
			return err
		}
	}
}

// Read implements io.Reader. Only one goroutine may call it.
func (b *backlog) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.size == 0 && b.err == nil {
		b.readable.Wait()
	}
	if b.err != nil {
		return 0, b.err
	}
	n, _ := b.chunks.Read(p) // its only error is io.EOF, with the last chunk
	b.size -= n
	return n, nil
}
