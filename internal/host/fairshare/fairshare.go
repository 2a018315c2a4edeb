// Package fairshare divides a fixed number of slots, such as connections, among clients that may be hostile. What a slot
// stands for, and how it is freed, is up to the caller.
package fairshare

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
)

// sampleSize is the number of slots among which the victim is chosen. If one client has half of the slots, another client is
// the victim once in 65,536 times.
const sampleSize = 16

// Slots never refuses a client, because slow clients could then lock out all others. When it is full, it takes a slot from a
// client that has many. It is safe for concurrent use.
type Slots[K comparable] struct {
	limit int

	mu    sync.Mutex
	slots []*slot[K]
	held  map[K]int
}

type slot[K comparable] struct {
	// owners holds the client's groups, and then the client.
	owners []K
	evict  func()
	// index is the position in Slots.slots, or -1 after the release.
	index int
}

// New returns limit free slots. The limit must be positive.
func New[K comparable](limit int) *Slots[K] { return &Slots[K]{limit: limit, held: map[K]int{}} }

// Admit gives a client a slot until release is called, or until the slot is taken away with evict. Release may be called
// repeatedly.
//
// The optional groups contain the client, and are listed from the outside in. A slot is then taken from the heaviest client of
// the heaviest group. Groups and clients need different keys.
func (f *Slots[K]) Admit(client K, evict func(), groups ...K) (release func()) {
	s := &slot[K]{owners: append(slices.Clip(groups), client), evict: evict}
	if victim := f.add(s); victim != nil {
		victim.evict()
	}
	return func() { f.release(s) }
}

// Len returns the number of slots in use.
func (f *Slots[K]) Len() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.slots)
}

// Heaviest chooses a client that has many slots. It returns their number, which is zero if no slot is in use, and a function
// that takes one of them away.
func (f *Slots[K]) Heaviest() (held int, evict func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.slots) == 0 {
		return 0, nil
	}
	s := f.sample()
	return f.held[s.owners[len(s.owners)-1]], func() {
		f.release(s)
		s.evict()
	}
}

func (f *Slots[K]) add(s *slot[K]) (victim *slot[K]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.slots) >= f.limit {
		victim = f.sample()
		f.remove(victim)
	}
	s.index, f.slots = len(f.slots), append(f.slots, s)
	for _, owner := range s.owners {
		f.held[owner]++
	}
	return victim
}

// sample returns a slot of a client that has many. The caller holds mu, and a slot must be in use.
func (f *Slots[K]) sample() (victim *slot[K]) {
	byWeight := func(a, b K) int { return cmp.Compare(f.held[a], f.held[b]) }
	for range sampleSize {
		other := f.slots[rand.IntN(len(f.slots))]
		if victim == nil || slices.CompareFunc(other.owners, victim.owners, byWeight) > 0 {
			victim = other
		}
	}
	return victim
}

func (f *Slots[K]) release(s *slot[K]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.remove(s)
}

func (f *Slots[K]) remove(s *slot[K]) {
	if s.index < 0 {
		return
	}
	last := len(f.slots) - 1
	f.slots[s.index], f.slots[last].index = f.slots[last], s.index
	f.slots[last], f.slots, s.index = nil, f.slots[:last], -1
	for _, owner := range s.owners {
		if f.held[owner]--; f.held[owner] == 0 {
			delete(f.held, owner)
		}
	}
}

// ClientOf returns the addresses that count as one client. An IPv6 subscriber can have a whole /48.
func ClientOf(address netip.Addr) netip.Prefix {
	address = address.Unmap().WithZone("")
	client, _ := address.Prefix(min(address.BitLen(), 48)) // The length is valid.
	return client
}
