package repo

import (
	"context"
	"fmt"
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
	entries map[poolKey]*pooled
}

type poolKey struct{ name, version string }

type pooled struct {
	repo   *Repository
	users  int
	expiry *time.Timer
}

// Acquire returns the repository with the given name and version, and calls open if there is none. The version must
// change with the repository's configuration. Opening one version closes the unused others. Unless there is an error,
// the caller must call release.
func (p *Pool) Acquire(name, version string, open func() (*Repository, error)) (r *Repository, release func(), err error) {
	if p == nil {
		r, err = open()
		return r, func() { _ = r.Close() }, err
	}
	key := poolKey{name, version}
	e := p.use(key, nil)
	if e == nil {
		p.closeIdle(func(other poolKey) bool { return other.name == name && other != key })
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
func (p *Pool) use(key poolKey, r *Repository) *pooled {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.entries == nil {
		p.entries = map[poolKey]*pooled{}
	}
	if p.entries[key] == nil && r != nil {
		expire := func() { p.closeIdle(func(other poolKey) bool { return other == key }) }
		p.entries[key] = &pooled{repo: r, expiry: time.AfterFunc(poolIdleTime, expire)}
	}
	e := p.entries[key]
	if e != nil {
		e.users++
	}
	return e
}

// closeIdle closes the selected repositories that are not in use.
func (p *Pool) closeIdle(selected func(poolKey) bool) {
	var idle []*pooled
	p.mu.Lock()
	for key, e := range p.entries {
		if e.users == 0 && selected(key) {
			idle = append(idle, e)
			delete(p.entries, key)
		}
	}
	p.mu.Unlock()
	for _, e := range idle {
		e.expiry.Stop()
		_ = e.repo.Close()
	}
}

// Close closes the repositories that are not in use.
func (p *Pool) Close() { p.closeIdle(func(poolKey) bool { return true }) }

// SharedBlob is like OpenBlob, but keeps the index cached for callers that read one chunk at a time.
func (r *Repository) SharedBlob(ctx context.Context, ref *argonv1.BackupBlob) (*Blob, error) {
	return r.blobs.get(fmt.Sprintf("%x/%d/%s", ref.GetRoot(), ref.GetSizeBytes(), ref.GetScope()),
		func() (*Blob, error) { return r.OpenBlob(ctx, ref) })
}
