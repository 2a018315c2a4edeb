package replica

import (
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// largePayload is the size of the larger pooled buffers, in bytes.
const largePayload = 1 << 20

// bufferBytes returns how many bytes a request makes the replica read or hold.
func bufferBytes(h wire.Header) int64 {
	if h.Verb == wire.Revert || h.Verb == wire.Sums { // They read their whole range to verify it.
		return h.Len
	}
	return max(int64(h.Payload), h.ResponseBytes())
}

// cost returns the part of a peer's budget that a request takes. A long range counts even if it needs no buffer. That
// limits the slow requests that run at once, and that a peer can leave behind when it disconnects.
func cost(h wire.Header) int64 {
	need := max(bufferBytes(h), min(h.Len, volume.MaxRequest))
	if need <= maxInlineBytes { // Pooled buffers count with their full size.
		return maxInlineBytes
	}
	return max(need, largePayload)
}

// reserve waits until the peer's memory budget can cover a request, and then for the request's turn. Reading from the
// connection pauses during the wait.
func (c *serverConn) reserve(j *job) (err error) {
	if c.memory == nil {
		return nil
	}
	if n := cost(j.head); j.head.Verb != wire.Ping {
		if !c.memory.TryAcquire(n) {
			c.flush()
			if err := c.awaitMemory(n); err != nil {
				return err
			}
		}
		j.reserved = n
	}
	if c.turns.AllTaken() {
		c.flush()
	}
	if j.endTurn, err = c.awaitTurn(); err != nil {
		c.unreserve(j)
	}
	return err
}

func (c *serverConn) unreserve(j *job) {
	if j.reserved > 0 {
		c.memory.Release(j.reserved)
		j.reserved = 0
	}
	if j.endTurn != nil {
		j.endTurn()
		j.endTurn = nil
	}
}
