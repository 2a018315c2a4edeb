package dataport

import (
	"context"
	"crypto/tls"
	"sync"

	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// watchTable holds one watch for each certificate that has a connection. A peer can have thousands of connections, and a change
// to the catalog must not wake them all.
type watchTable struct {
	mu            sync.Mutex
	byCertificate map[pki.Identity]*watch
}

// watch follows whether a peer is still allowed.
type watch struct {
	allowed context.Context // ends when the peer is revoked
	stop    func()
	// The connections field is guarded by watchTable.mu.
	connections int
}

// whileAllowed runs the "serve" function, and cancels its context if the peer is removed from the cluster. The cancellation is
// needed because a compromised peer would not disconnect voluntarily. All calls must pass the context of the Port.
func (d *Port) whileAllowed(ctx context.Context, state tls.ConnectionState, serve func(context.Context)) {
	certificate, _ := pki.PeerIdentity(state) // Port.allow has checked it.
	w := d.watches.acquire(ctx, certificate, func(context.Context) (bool, <-chan struct{}) {
		is, changed := d.revoked(state)
		return !is, changed
	})
	defer d.watches.release(certificate, w)
	ctx, cancel := context.WithCancel(w.allowed)
	defer cancel()
	serve(ctx)
}

func (t *watchTable) acquire(
	ctx context.Context, certificate pki.Identity, allowed func(context.Context) (bool, <-chan struct{}),
) *watch {
	t.mu.Lock()
	defer t.mu.Unlock()
	w := t.byCertificate[certificate]
	if w == nil || w.allowed.Err() != nil {
		if t.byCertificate == nil {
			t.byCertificate = map[pki.Identity]*watch{}
		}
		w = &watch{}
		w.allowed, w.stop = chans.While(ctx, allowed)
		t.byCertificate[certificate] = w
	}
	w.connections++
	return w
}

func (t *watchTable) release(certificate pki.Identity, w *watch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if w.connections--; w.connections > 0 {
		return
	}
	w.stop()
	if t.byCertificate[certificate] == w {
		delete(t.byCertificate, certificate)
	}
}
