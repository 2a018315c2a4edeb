package checkpoint

import (
	"context"
	"fmt"
	"io"

	"github.com/argon-cluster/argon/internal/volume"
)

const (
	// requestSize is the size of a device request in bytes, and queueDepth is the maximum number of
	// requests in flight.
	requestSize = 1 << 20
	queueDepth  = 8
)

// Sink is an io.Writer that writes sequentially to a device, starting at offset 0. It is not safe
// for concurrent use.
type Sink struct {
	ctx      context.Context
	dev      volume.Device
	off      int64
	buf      []byte
	inFlight int
	results  chan error
	err      error
}

// NewSink returns a Sink that writes to dev. Device I/O can block indefinitely; canceling ctx
// aborts the wait.
func NewSink(ctx context.Context, dev volume.Device) *Sink {
	return &Sink{ctx: ctx, dev: dev, buf: make([]byte, 0, requestSize), results: make(chan error, queueDepth)}
}

// Write implements io.Writer.
func (s *Sink) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		part := min(len(p), requestSize-len(s.buf))
		s.buf, p = append(s.buf, p[:part]...), p[part:]
		if len(s.buf) == requestSize {
			if err := s.submit(); err != nil {
				return n - len(p), err
			}
		}
	}
	return n, nil
}

// Flush writes any buffered data, zero-padded to a sector boundary, and makes everything written so
// far durable.
func (s *Sink) Flush() error {
	if rest := len(s.buf) % volume.SectorSize; rest != 0 {
		s.buf = append(s.buf, make([]byte, volume.SectorSize-rest)...)
	}
	if err := s.submit(); err != nil {
		return err
	}
	for s.inFlight > 0 {
		s.wait()
	}
	if s.err == nil {
		s.start(&volume.Request{Op: volume.OpFlush})
		s.wait()
	}
	return s.err
}

// submit starts an asynchronous write of the buffer and passes ownership of the buffer to the
// device.
func (s *Sink) submit() error {
	if s.inFlight == queueDepth {
		s.wait()
	}
	n := int64(len(s.buf))
	if s.err != nil || n == 0 {
		return s.err
	}
	if s.off+n > s.dev.Size() {
		s.err = fmt.Errorf("checkpoint memory volume of %d bytes is too small: %w", s.dev.Size(), volume.ErrNoSpace)
		return s.err
	}
	s.start(&volume.Request{Op: volume.OpWrite, Off: s.off, Len: n, Data: s.buf})
	s.off += n
	s.buf = make([]byte, 0, requestSize)
	return nil
}

func (s *Sink) start(r *volume.Request) {
	r.Done = func(err error) { s.results <- err }
	s.inFlight++
	s.dev.Submit(r)
}

// wait waits for one request to complete and records the first error.
func (s *Sink) wait() {
	var err error
	select {
	case err = <-s.results:
		s.inFlight--
	case <-s.ctx.Done():
		// Abandon the requests in flight. Their buffers now belong to the device, and the Sink
		// never reuses them.
		s.inFlight, err = 0, s.ctx.Err()
	}
	if s.err == nil {
		s.err = err
	}
}

// Source is an io.Reader that reads a whole device sequentially, with read-ahead. It is not safe
// for concurrent use.
type Source struct {
	ctx    context.Context
	dev    volume.Device
	off    int64
	ahead  []*pendingRead
	unread []byte
}

type pendingRead struct {
	volume.Request
	done chan error
}

// NewSource returns a Source that reads from dev. Device I/O can block indefinitely; canceling ctx
// aborts the wait.
func NewSource(ctx context.Context, dev volume.Device) *Source {
	return &Source{ctx: ctx, dev: dev}
}

// Read implements io.Reader.
func (s *Source) Read(p []byte) (int, error) {
	for len(s.unread) == 0 {
		s.readAhead()
		if len(s.ahead) == 0 {
			return 0, io.EOF
		}
		first := s.ahead[0]
		select {
		case err := <-first.done:
			if err != nil {
				return 0, err
			}
		case <-s.ctx.Done():
			return 0, s.ctx.Err()
		}
		s.unread, s.ahead = first.Data, s.ahead[1:]
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

func (s *Source) readAhead() {
	for size := s.dev.Size(); len(s.ahead) < queueDepth && s.off < size; {
		n := min(requestSize, size-s.off)
		r := &pendingRead{done: make(chan error, 1)}
		r.Request = volume.Request{Op: volume.OpRead, Off: s.off, Len: n, Data: make([]byte, n), Done: func(err error) { r.done <- err }}
		s.dev.Submit(&r.Request)
		s.ahead = append(s.ahead, r)
		s.off += n
	}
}
