package peerlimit

import (
	"hash/maphash"
	"time"

	"github.com/argon-cluster/argon/internal/host/pace"
)

const (
	// turnTime is the longest turn of an API request. An unauthenticated request always uses all of it.
	turnTime = 200 * time.Millisecond
	// paceQueues is the number of queues. Addresses with the same hash share one, so that none needs to be remembered.
	paceQueues = 256
)

// pacer limits the rate of unauthenticated requests from each address. It is safe for concurrent use.
type pacer struct {
	seed   maphash.Seed
	queues [paceQueues]*pace.Turns
}

func newPacer() *pacer {
	p := &pacer{seed: maphash.MakeSeed()}
	for i := range p.queues {
		p.queues[i] = pace.NewTurns(turnTime)
	}
	return p
}

func (p *pacer) turnsOf(address string) *pace.Turns {
	return p.queues[maphash.String(p.seed, address)%paceQueues]
}
