// Package retry adds timeouts and retries to a backup backend.
//
// Each request runs in its own goroutine, so that a caller can give up on a system call that cannot be
// interrupted, such as a read from a hung NFS mount. An abandoned request keeps one of a fixed number
// of slots until it ends. It never holds the caller's buffer, which may be reused for plaintext.
package retry

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// Timeout bounds one attempt. It allows for many concurrent uploads on a slow link.
	Timeout = 5 * time.Minute
	// window is how long after its first failure a request is retried.
	window      = 30 * time.Second
	maxRequests = 128
)

// ErrThrottled indicates that the server has rejected a request without executing it.
var ErrThrottled = errors.New("request was throttled")

var errTimeout = fmt.Errorf("no response from the backup target within %v", Timeout)

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// Permanent marks an error that must not be retried.
func Permanent(err error) error { return permanentError{err} }

func transient(err error) bool {
	final := []error{fs.ErrNotExist, fs.ErrPermission, fs.ErrClosed, backend.ErrFull, backend.ErrTooLarge}
	return !errors.As(err, new(permanentError)) && !slices.ContainsFunc(final, func(e error) bool { return errors.Is(err, e) })
}

// notExecuted reports whether a failed request can no longer take effect.
func notExecuted(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial" || errors.Is(err, ErrThrottled)
}

// Open calls open once, and wraps the backend that it returns. The result is a backend.Locker if that
// backend is.
func Open(ctx context.Context, open func(context.Context) (backend.Backend, error)) (backend.Backend, error) {
	r := &retrier{slots: make(chan struct{}, maxRequests), buffers: sync.Pool{New: func() any { return new([]byte) }}}
	opened := make(chan error)
	go func() {
		var err error
		r.inner, err = open(ctx)
		select {
		case opened <- err:
		case <-ctx.Done():
			if err == nil {
				_ = r.Close()
			}
		}
	}()
	if err := await(ctx, opened); err != nil {
		return nil, err
	}
	if locker, ok := r.inner.(backend.Locker); ok {
		return lockingRetrier{r, locker}, nil
	}
	return r, nil
}

type retrier struct {
	inner   backend.Backend
	slots   chan struct{}
	buffers sync.Pool // *[]byte
}

func await(ctx context.Context, done <-chan error) error {
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// start runs a request in a free slot. If ctx is done first, the channel never receives a result.
func (r *retrier) start(ctx context.Context, request func() error) <-chan error {
	if ctx.Err() != nil {
		return nil
	}
	done := make(chan error, 1)
	select {
	case r.slots <- struct{}{}:
		go func() {
			done <- request()
			<-r.slots
		}()
	case <-ctx.Done():
	}
	return done
}

// repeat calls attempt until it succeeds, its error is not retryable, or the window has passed.
func repeat(ctx context.Context, retryable func(error) bool, attempt func() error) error {
	delay := backoff.Exponential{Initial: 100 * time.Millisecond, Max: 5 * time.Second}
	err := attempt()
	for failures, first := 1, time.Now(); err != nil && ctx.Err() == nil && retryable(err) && time.Since(first) < window; failures++ {
		if stopped := delay.Wait(ctx, failures); stopped != nil {
			return fmt.Errorf("%w (%w)", err, stopped)
		}
		err = attempt()
	}
	return err
}

// fetch runs a request with timeouts and retries.
func fetch[T any](
	ctx context.Context, r *retrier, retryable func(error) bool, request func(context.Context) (T, error),
) (result T, err error) {
	err = repeat(ctx, retryable, func() error {
		ctx, cancel := context.WithTimeoutCause(ctx, Timeout, errTimeout)
		defer cancel()
		var value T // An abandoned attempt must not write to result.
		err := await(ctx, r.start(ctx, func() (err error) {
			value, err = request(ctx)
			return err
		}))
		if err == nil {
			result = value
		}
		return err
	})
	return result, err
}

// do is like fetch, for a request without a result.
func (r *retrier) do(ctx context.Context, retryable func(error) bool, request func(context.Context) error) error {
	_, err := fetch(ctx, r, retryable, func(ctx context.Context) (any, error) { return nil, request(ctx) })
	return err
}

func (r *retrier) upload(ctx context.Context, data []byte, put func(context.Context, []byte) error) error {
	private, failed := r.buffers.Get().(*[]byte), false
	*private = append((*private)[:0], data...)
	retryable := func(err error) bool {
		failed = true
		return transient(err)
	}
	err := r.do(ctx, retryable, func(ctx context.Context) error { return put(ctx, *private) })
	if err == nil && !failed { // A failed attempt may still be reading the buffer.
		r.buffers.Put(private)
	}
	return err
}

func (r *retrier) Put(ctx context.Context, name string, data []byte) error {
	return r.upload(ctx, data, func(ctx context.Context, data []byte) error { return r.inner.Put(ctx, name, data) })
}

func (r *retrier) Get(ctx context.Context, name string, limit int, buf []byte) ([]byte, error) {
	private, err := fetch(ctx, r, transient, func(ctx context.Context) ([]byte, error) {
		return r.inner.Get(ctx, name, limit, *r.buffers.Get().(*[]byte))
	})
	if err != nil {
		return nil, err
	}
	defer r.buffers.Put(&private)
	return append(buf[:0], private...), nil
}

func (r *retrier) Stat(ctx context.Context, name string) (backend.Object, error) {
	return fetch(ctx, r, transient, func(ctx context.Context) (backend.Object, error) { return r.inner.Stat(ctx, name) })
}

// Delete does not retry an attempt whose outcome is unknown. B2: after a success, no deletion may be in
// flight, because it could remove a chunk that a later backup has uploaded again.
func (r *retrier) Delete(ctx context.Context, name string) error {
	return r.do(ctx, notExecuted, func(ctx context.Context) error { return r.inner.Delete(ctx, name) })
}

// List resumes after the last reported name, so it needs no memory for the earlier ones. If the backend
// does not list in name order, an interrupted listing fails.
func (r *retrier) List(ctx context.Context, dir string, found func(backend.Object) error) error {
	reported, sorted := "", true
	return repeat(ctx, func(err error) bool { return sorted && transient(err) }, func() error {
		resume, previous := reported, ""
		return r.listOnce(ctx, dir, func(o backend.Object) error {
			sorted, previous = sorted && o.Name > previous, o.Name
			switch {
			case resume != "" && !sorted:
				return fmt.Errorf("list %s: cannot resume an unsorted listing", dir)
			case o.Name <= resume:
				return nil
			}
			reported = o.Name
			return found(o)
		})
	})
}

// listOnce calls found in the caller's goroutine. The timeout applies to the wait for each object.
func (r *retrier) listOnce(ctx context.Context, dir string, found func(backend.Object) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(Timeout, func() { cancel(errTimeout) })
	defer idle.Stop()
	objects := make(chan backend.Object)
	done := r.start(ctx, func() error {
		return r.inner.List(ctx, dir, func(o backend.Object) error {
			select {
			case objects <- o:
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		})
	})
	for {
		select {
		case o := <-objects:
			idle.Stop()
			if err := found(o); err != nil {
				return Permanent(err)
			}
			idle.Reset(Timeout)
		case err := <-done:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (r *retrier) Close() error { return r.inner.Close() }

type lockingRetrier struct {
	*retrier
	locker backend.Locker
}

func (r lockingRetrier) PutLocked(ctx context.Context, name string, data []byte, until time.Time) error {
	return r.upload(ctx, data, func(ctx context.Context, data []byte) error { return r.locker.PutLocked(ctx, name, data, until) })
}

func (r lockingRetrier) ExtendLock(ctx context.Context, name string, until time.Time) error {
	return r.do(ctx, transient, func(ctx context.Context) error { return r.locker.ExtendLock(ctx, name, until) })
}
