package replica

import "github.com/argon-cluster/argon/internal/volume/wire"

// largePayload is the size of the larger pooled buffers, in bytes.
const largePayload = 1 << 20

// bufferBytes returns the size of the buffer that a request needs. A request that reads its whole range counts with that
// range, which also bounds the work that a peer can leave behind when it disconnects.
func bufferBytes(h wire.Header) int64 {
	if h.Verb == wire.Revert || h.Verb == wire.Sums {
		return h.Len
	}
	return max(int64(h.Payload), h.ResponseBytes())
}

// reserve waits until the peer's memory budget can cover a request. Reading from the connection
// pauses during the wait.
func (c *serverConn) reserve(j *job) error {
	if c.memory == nil || j.head.Verb == wire.Ping {
		return nil
	}
	n := int64(maxInlineBytes) // Pooled buffers count with their full size.
	if need := bufferBytes(j.head); need > maxInlineBytes {
		n = max(need, largePayload)
	}
	if !c.memory.TryAcquire(n) {
		c.flush()
		if err := c.awaitMemory(n); err != nil {
			return err
		}
	}
	j.reserved = n
	return nil
}

func (c *serverConn) unreserve(j *job) {
	if j.reserved > 0 {
		c.memory.Release(j.reserved)
		j.reserved = 0
	}
}
