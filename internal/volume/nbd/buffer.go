package nbd

import (
	"math/bits"
	"sync"

	"github.com/argon-cluster/argon/internal/volume"
)

// Buffer sizes are powers of two, from one page up to the largest request.
const (
	minBufferBits = 12
	maxBufferBits = 25
)

// The largest request must fit the largest buffer.
var _ = [1<<maxBufferBits - volume.MaxRequest + 1]struct{}{}

// buffers is a pool of request buffers for one server. Buffers that stay unused are garbage
// collected. It is safe for concurrent use.
type buffers struct {
	pools [maxBufferBits - minBufferBits + 1]sync.Pool
}

func bufferClass(n int) int {
	return max(bits.Len(uint(max(n, 1)-1)), minBufferBits) - minBufferBits
}

// bufferSize returns the size of the buffer that get(n) returns.
func bufferSize(n int) int64 { return 1 << (bufferClass(n) + minBufferBits) }

// get returns a buffer of at least n bytes with arbitrary contents. The caller must return the same
// pointer with put.
func (b *buffers) get(n int) *[]byte {
	class := bufferClass(n)
	if p, ok := b.pools[class].Get().(*[]byte); ok {
		return p
	}
	p := make([]byte, 1<<(class+minBufferBits))
	return &p
}

func (b *buffers) put(p *[]byte) { b.pools[bufferClass(len(*p))].Put(p) }
