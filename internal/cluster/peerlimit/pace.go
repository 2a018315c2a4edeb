package peerlimit

import (
	"context"
	"hash/maphash"
	"sync"
	"time"
)

const (
	// Each caller can have requestsPerTurn turns, which last up to turnTime. Go's scheduler has no priorities, so
	// thousands of busy handlers would delay the renewal of the server's lease.
	requestsPerTurn, turnTime = 32, 200 * time.Millisecond
	// paceQueues is the number of queues. Addresses with the same hash share one, so that none needs to be remembered.
	paceQueues = 256
)

// pacer limits the rate of unauthenticated requests from each address. It is safe for concurrent use.
type pacer struct {
	seed   maphash.Seed
	queues [paceQueues]turns
}

func newPacer() *pacer {
	p := &pacer{seed: maphash.MakeSeed()}
	for i := range p.queues {
		p.queues[i] = make(turns, requestsPerTurn)
	}
	return p
}

func (p *pacer) turnsOf(address string) turns {
	return p.queues[maphash.String(p.seed, address)%paceQueues]
}

// turns holds one element for each request that has its turn.
type turns chan struct{}

// await waits for a request's turn, or until ctx is done. The turn ends after turnTime, however long the request takes,
// or earlier when end is called.
func (queue turns) await(ctx context.Context) (end func(), _ error) {
	select {
	case queue <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	leave := sync.OnceFunc(func() { <-queue })
	timer := time.AfterFunc(turnTime, leave)
	return func() {
		timer.Stop()
		leave()
	}, nil
}
