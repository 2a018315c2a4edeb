package replica

import (
	"context"

	"golang.org/x/sync/semaphore"

	"github.com/argon-cluster/argon/internal/host/pace"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// largePayload is the size of the larger pooled buffers, in bytes.
const largePayload = 1 << 20

// Budget holds the limits that all connections of one peer share.
type Budget struct {
	// Memory limits the total size in bytes of the buffers for the peer's unanswered requests. Its capacity is at least
	// volume.MaxRequest.
	Memory *semaphore.Weighted
	// Turns paces the peer's requests.
	Turns *pace.Turns
}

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

// reserve waits until the budget can cover a request, and then for the request's turn. It calls flush before each
// wait. The function that it returns gives both back.
func (b *Budget) reserve(ctx context.Context, h wire.Header, flush func()) (release func(), _ error) {
	var n int64
	if h.Verb != wire.Ping {
		n = cost(h)
	}
	if n > 0 && !b.Memory.TryAcquire(n) {
		flush()
		if err := b.Memory.Acquire(ctx, n); err != nil {
			return nil, err
		}
	}
	if b.Turns.AllTaken() {
		flush()
	}
	endTurn, err := b.Turns.Await(ctx)
	if err != nil {
		b.Memory.Release(n)
		return nil, err
	}
	return func() {
		b.Memory.Release(n)
		endTurn()
	}, nil
}

func (j *job) unreserve() {
	if j.reservation != nil {
		j.reservation()
		j.reservation = nil
	}
}
