// Package fairshare divides a fixed number of slots, such as connections, among owners that may be hostile. What a slot
// stands for, and how it is freed, is up to the caller.
package fairshare

import (
	"net/netip"
	"slices"
	"sync"
)

// sampleSize is the number of slots among which the victim is chosen. If one owner has half of the slots, another owner is
// the victim once in 65,536 times.
const sampleSize = 16

// Slots never refuses anyone, because slow clients could then lock out all others. When it is full, it takes a slot from an
// owner that has many. It is safe for concurrent use.
type Slots[K comparable] struct {
	limit int

	mu   sync.Mutex
	all  set[K]
	held map[K]set[K]
}

type slot[K comparable] struct {
	owners []K
	evict  func()
}

type set[K comparable] map[*slot[K]]struct{}

// New returns limit free slots. The limit must be positive.
func New[K comparable](limit int) *Slots[K] {
	return &Slots[K]{limit: limit, all: set[K]{}, held: map[K]set[K]{}}
}

// Admit gives an owner a slot until release is called, or until the slot is taken away with evict. Release may be called
// repeatedly.
//
// The slot also counts for each of the others, such as the project that a client connects to. The victim is then a slot of
// the heaviest owner of any kind, and among those, one whose other owners are heavy too.
func (f *Slots[K]) Admit(owner K, evict func(), others ...K) (release func()) {
	s := &slot[K]{owners: append(slices.Clip(others), owner), evict: evict}
	if victim := f.add(s); victim != nil {
		victim.evict()
	}
	return func() { f.release(s) }
}

// Len returns the number of slots in use.
func (f *Slots[K]) Len() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.all)
}

// Heaviest chooses an owner that has many slots. It returns their number, which is zero if no slot is in use, and a function
// that takes one of them away.
func (f *Slots[K]) Heaviest() (held int, evict func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.all) == 0 {
		return 0, nil
	}
	s := f.victim()
	return f.weights(s)[0], func() {
		f.release(s)
		s.evict()
	}
}

func (f *Slots[K]) add(s *slot[K]) (victim *slot[K]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.all) >= f.limit {
		victim = f.victim()
		f.remove(victim)
	}
	f.all[s] = struct{}{}
	for _, owner := range s.owners {
		if f.held[owner] == nil {
			f.held[owner] = set[K]{}
		}
		f.held[owner][s] = struct{}{}
	}
	return victim
}

// victim chooses the slot to take away. The caller holds mu, and a slot must be in use.
func (f *Slots[K]) victim() *slot[K] {
	// The first sample may have only one slot of the heaviest owner, such as an honest client's connection to a flooded port.
	owners := f.sample(f.all).owners
	return f.sample(f.held[slices.MaxFunc(owners, func(a, b K) int { return len(f.held[a]) - len(f.held[b]) })])
}

// sample returns the heaviest of a few slots. It relies on the random order of a map's iteration.
func (f *Slots[K]) sample(among set[K]) (heaviest *slot[K]) {
	var most []int
	seen := 0
	for s := range among {
		if weights := f.weights(s); slices.Compare(weights, most) > 0 {
			heaviest, most = s, weights
		}
		if seen++; seen == sampleSize {
			break
		}
	}
	return heaviest
}

// weights returns the number of slots of each of a slot's owners, in descending order.
func (f *Slots[K]) weights(s *slot[K]) []int {
	weights := make([]int, len(s.owners))
	for i, owner := range s.owners {
		weights[i] = len(f.held[owner])
	}
	slices.Sort(weights)
	slices.Reverse(weights)
	return weights
}

func (f *Slots[K]) release(s *slot[K]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.remove(s)
}

func (f *Slots[K]) remove(s *slot[K]) {
	delete(f.all, s)
	for _, owner := range s.owners {
		if delete(f.held[owner], s); len(f.held[owner]) == 0 {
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
