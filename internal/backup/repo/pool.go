package repo

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	// poolIdleTime is how long an unused repository keeps its connections and cached manifests.
	poolIdleTime   = time.Hour
	maxSharedBlobs = 64
)

// Pool shares open repositories between the operations of one process. The zero value is ready to use,
// and a nil Pool shares nothing. It is safe for concurrent use.
type Pool struct {
	mu      sync.Mutex
	entries map[string]*pooled
}

type pooled struct {
	repo   *Repository
	users  int
	expiry *time.Timer
}

// Acquire returns the repository with the given key, and calls open if there is none. The key must
// change with the repository's configuration. Unless there is an error, the caller must call release.
func (p *Pool) Acquire(key string, open func() (*Repository, error)) (r *Repository, release func(), err error) {
	if p == nil {
		r, err = open()
		return r, func() { _ = r.Close() }, err
	}
	e := p.use(key, nil)
	if e == nil {
		if r, err = open(); err != nil {
			return nil, nil, err
		}
		if e = p.use(key, r); e.repo != r { // A concurrent call was faster.
			_ = r.Close()
		}
	}
	return e.repo, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		e.users--
		e.expiry.Reset(poolIdleTime)
	}, nil
}

// use adds a user to an entry. If there is no entry, use creates one for r, unless r is nil.
func (p *Pool) use(key string, r *Repository) *pooled {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.entries == nil {
		p.entries = map[string]*pooled{}
	}
	if p.entries[key] == nil && r != nil {
		p.entries[key] = &pooled{repo: r, expiry: time.AfterFunc(poolIdleTime, func() { p.closeIdle(key) })}
	}
	e := p.entries[key]
	if e != nil {
		e.users++
	}
	return e
}

func (p *Pool) closeIdle(key string) {
	p.mu.Lock()
	e := p.entries[key]
	idle := e != nil && e.users == 0
	if idle {
		delete(p.entries, key)
	}
	p.mu.Unlock()
	if idle {
		e.expiry.Stop()
		_ = e.repo.Close()
	}
}

// Close closes the repositories that are not in use.
func (p *Pool) Close() {
	p.mu.Lock()
	keys := slices.Collect(maps.Keys(p.entries))
	p.mu.Unlock()
	for _, key := range keys {
		p.closeIdle(key)
	}
}

// SharedBlob is like OpenBlob, but keeps the index cached for callers that read one chunk at a time.
func (r *Repository) SharedBlob(ctx context.Context, ref *argonv1.BackupBlob) (*Blob, error) {
	return r.blobs.get(fmt.Sprintf("%x/%d/%s", ref.GetRoot(), ref.GetSizeBytes(), ref.GetScope()),
		func() (*Blob, error) { return r.OpenBlob(ctx, ref) })
}
