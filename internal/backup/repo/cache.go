package repo

import (
	"slices"
	"sync"
)

// cache holds a few recently used values. It is safe for concurrent use.
type cache[K comparable, V any] struct {
	limit   int
	mu      sync.Mutex
	entries []*cacheEntry[K, V] // most recently used first
}

type cacheEntry[K comparable, V any] struct {
	key    K
	mu     sync.Mutex // held while loading, so that concurrent readers share one download
	loaded bool
	value  V
}

// get returns a cached value, or calls load. Errors are not cached.
func (c *cache[K, V]) get(key K, load func() (V, error)) (_ V, err error) {
	c.mu.Lock()
	e := &cacheEntry[K, V]{key: key}
	if i := slices.IndexFunc(c.entries, func(e *cacheEntry[K, V]) bool { return e.key == key }); i >= 0 {
		e = c.entries[i]
		c.entries = slices.Delete(c.entries, i, i+1)
	}
	c.entries = slices.Insert(c.entries[:min(len(c.entries), c.limit-1)], 0, e)
	c.mu.Unlock()

	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.loaded {
		e.value, err = load()
		e.loaded = err == nil
	}
	return e.value, err
}
