package tasks

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/resource"
)

const (
	// chunkBytes fits in a message even if it is encoded as JSON.
	chunkBytes = 2 << 20
	// uploadIdleTimeout is the time without new data after which an upload fails.
	uploadIdleTimeout = 15 * time.Minute
)

// chunkPipe turns chunks that may be lost or repeated into an ordered stream. It buffers nothing, so
// the reader's speed limits the writers. It has one reader and any number of writers.
type chunkPipe struct {
	size   uint64
	chunks chan chunk
	// offset is the number of bytes accepted. Only the reader uses it.
	offset uint64

	// closed is closed when the reader needs no more data. The err field is then final.
	closed chan struct{}
	once   sync.Once
	err    error
}

type chunk struct {
	offset uint64
	data   []byte
	// next receives the offset at which the writer continues.
	next chan uint64
}

func newChunkPipe(size uint64) *chunkPipe {
	return &chunkPipe{size: size, chunks: make(chan chunk), closed: make(chan struct{})}
}

// write offers a chunk to the reader, and returns the offset at which to continue.
func (p *chunkPipe) write(ctx context.Context, offset uint64, data []byte) (uint64, error) {
	if len(data) > chunkBytes {
		return 0, resource.Invalidf("chunk of %d bytes is too large (want at most %d)", len(data), chunkBytes)
	}
	if offset <= p.size && uint64(len(data)) > p.size-offset {
		return 0, resource.Invalidf("chunk of %d bytes at offset %d exceeds the upload's size of %d bytes", len(data), offset, p.size)
	}
	c := chunk{offset: offset, data: data, next: make(chan uint64, 1)}
	select {
	case p.chunks <- c:
		return <-c.next, nil
	case <-p.closed:
		return p.size, p.err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// read returns the next chunk, or io.EOF after the last chunk.
func (p *chunkPipe) read(ctx context.Context) ([]byte, error) {
	idle := time.After(uploadIdleTimeout)
	for p.offset < p.size {
		select {
		case c := <-p.chunks:
			if c.offset != p.offset || len(c.data) == 0 {
				c.next <- p.offset
				continue
			}
			if p.offset += uint64(len(c.data)); p.offset == p.size {
				p.close(nil)
			}
			c.next <- p.offset
			return c.data, nil
		case <-idle:
			return nil, resource.Errorf(resource.ReasonInterrupted, "upload expired: no data for %v", uploadIdleTimeout)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return nil, io.EOF
}

// close makes all further writes return err. Only the first call has an effect.
func (p *chunkPipe) close(err error) {
	p.once.Do(func() {
		p.err = err
		close(p.closed)
	})
}
