package volumes

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/resource"
)

// freezeLimit bounds how long a guest's file systems stay frozen: its writers block meanwhile.
const freezeLimit = 30 * time.Second

// errFreezeEnded reports that a guest was thawed before the caller released the freeze.
var errFreezeEnded = errors.New("guest file system freeze ended early")

var errFreezeBusy = errors.New("timed out waiting for other freezes of the guest's file systems")

// Freezer serializes the file system freezes of each guest on this server. Freezes do not nest, so
// if two overlapped, the first thaw would end both. A Freezer is safe for concurrent use.
type Freezer struct {
	Limit time.Duration

	mu   sync.Mutex
	held map[string]chan struct{} // by machine ID; closed on unlock
}

// NewFreezer returns a Freezer with the default time limit.
func NewFreezer() *Freezer {
	return &Freezer{Limit: freezeLimit, held: map[string]chan struct{}{}}
}

// lock waits until no other freeze of a guest is in progress. It waits no longer than one freeze can last, because the machine's
// operators could otherwise keep a backup, and its job slot, waiting forever.
func (fr *Freezer) lock(ctx context.Context, machineID string) (unlock func(), err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, fr.Limit, errFreezeBusy)
	defer cancel()
	for {
		fr.mu.Lock()
		busy := fr.held[machineID]
		if busy == nil {
			done := make(chan struct{})
			fr.held[machineID] = done
			fr.mu.Unlock()
			return func() {
				fr.mu.Lock()
				defer fr.mu.Unlock()
				delete(fr.held, machineID)
				close(done)
			}, nil
		}
		fr.mu.Unlock()
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// freeze represents an active freeze of a guest's file systems.
type freeze struct {
	// Ended is closed when the guest may have been thawed.
	Ended <-chan struct{}
	// Release thaws the guest. It reports whether the freeze lasted until the call.
	Release func() (held bool)
}

// holdFreeze runs the hold callback and then the thaw callback in a new goroutine. It returns a
// freeze that lasts until the hold callback returns. That callback must return when its context is
// done or the guest has been thawed.
func holdFreeze(ctx context.Context, cancel context.CancelFunc, hold func(context.Context), thaw func()) freeze {
	ended := make(chan struct{})
	var holding sync.WaitGroup
	holding.Go(func() {
		hold(ctx)
		close(ended)
		thaw()
	})
	return freeze{ended, func() bool {
		held := !chans.IsClosed(ended)
		cancel()
		holding.Wait()
		return held
	}}
}

// WithFrozen runs the callback with the machine's file systems frozen. If the machine has no guest
// agent, the callback runs without a freeze. err is the callback's error. freezeErr, if non-nil,
// explains why the file systems were not frozen for the whole call.
func (fr *Freezer) WithFrozen(ctx context.Context, env *resource.Env, m *catalogv1.Machine, do func() error) (freezeErr, err error) {
	if record.PausedByRequest(m) { // The guest agent could not respond.
		return errors.New("machine is paused"), do()
	}
	var f freeze
	switch m.GetAssignment().GetServerId() {
	case "":
		freezeErr = errors.New("machine is not running")
	case env.ServerID:
		f, freezeErr = fr.FreezeLocal(ctx, env, m)
	default:
		f, freezeErr = fr.freezeRemote(ctx, env, m)
	}
	if freezeErr != nil {
		return freezeErr, do()
	}
	defer func() {
		if !f.Release() {
			freezeErr = errFreezeEnded
		}
	}()
	return nil, do()
}

// FreezeLocal freezes a guest of this server.
func (fr *Freezer) FreezeLocal(ctx context.Context, env *resource.Env, m *catalogv1.Machine) (freeze, error) {
	id := m.GetMeta().GetId()
	unlock, err := fr.lock(ctx, id)
	if err != nil {
		return freeze{}, err
	}
	thaw := func() {
		defer unlock()
		if err := env.Guests.Thaw(context.WithoutCancel(ctx), id); err != nil {
			env.Log.Warn("failed to thaw guest file systems", "machine", m.GetMeta().GetName(), "err", err)
		}
	}
	switch err := env.Guests.Freeze(ctx, id); {
	case resource.HasNoAgent(err):
		unlock()
		return freeze{}, err
	case err != nil:
		thaw() // some file systems may be frozen
		return freeze{}, err
	}
	limited, cancel := context.WithTimeout(ctx, fr.Limit)
	return holdFreeze(limited, cancel, func(ctx context.Context) { <-ctx.Done() }, thaw), nil
}

// answerTimeout bounds the wait for another server to freeze a guest.
const answerTimeout = time.Minute

// freezeRemote asks the machine's server to freeze the guest. Notice of a remote thaw may arrive
// late, so the time limit is also enforced locally, starting before the request is sent.
func (fr *Freezer) freezeRemote(ctx context.Context, env *resource.Env, m *catalogv1.Machine) (freeze, error) {
	machines, err := env.Peers.Machines(m.GetAssignment().GetServerId())
	if err != nil {
		return freeze{}, err
	}
	asked := time.Now()
	ctx, cancel := context.WithCancel(resource.Pin(ctx, catalog.KindMachine, m.GetMeta()))
	defer time.AfterFunc(answerTimeout, cancel).Stop()
	stream, err := machines.QuiesceMachine(ctx, &argonv1.QuiesceMachineRequest{Name: m.GetMeta().GetName()})
	if err != nil {
		cancel()
		return freeze{}, err
	}
	if !stream.Receive() {
		defer cancel()
		return freeze{}, errors.Join(fmt.Errorf("freeze guest of machine %s", m.GetMeta().GetName()), stream.Err(), stream.Close())
	}
	f := holdFreeze(ctx, cancel, func(context.Context) { stream.Receive() }, func() { _ = stream.Close() })
	return freeze{f.Ended, func() bool {
		inTime := time.Since(asked) < fr.Limit
		return f.Release() && inTime
	}}, nil
}
