// Package chans inspects and follows channels that signal an event by being closed.
package chans

import (
	"context"
	"sync"
)

// IsClosed reports whether c is closed, without blocking. It must be used only for channels on
// which no value is ever sent.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// While returns a context that ends as soon as holds returns false. It calls holds once before it returns, and again whenever
// the channel of the last call is closed. The caller must call stop.
func While(ctx context.Context, holds func(context.Context) (bool, <-chan struct{})) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	ok, changed := holds(ctx)
	if !ok {
		cancel()
	}
	var watching sync.WaitGroup
	watching.Go(func() {
		defer cancel()
		for ; ok; ok, changed = holds(ctx) {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	})
	return ctx, func() { cancel(); watching.Wait() }
}
