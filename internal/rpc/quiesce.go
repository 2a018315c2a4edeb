package rpc

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
)

// freezeLimit bounds how long a guest's file systems stay frozen: its writers block meanwhile.
const freezeLimit = 30 * time.Second

// errFreezeEnded reports that a guest was thawed before the caller released the freeze.
var errFreezeEnded = errors.New("guest file system freeze ended early")

// freezes lets one call at a time freeze each guest of this server. Freezes do not nest: the
// first thaw would end them all. It is safe for concurrent use.
type freezes struct {
	limit time.Duration

	mu   sync.Mutex
	held map[string]chan struct{} // by machine ID; closed on unlock
}

func (f *freezes) lock(ctx context.Context, machineID string) (unlock func(), err error) {
	for {
		f.mu.Lock()
		busy := f.held[machineID]
		if busy == nil {
			done := make(chan struct{})
			f.held[machineID] = done
			f.mu.Unlock()
			return func() {
				f.mu.Lock()
				defer f.mu.Unlock()
				delete(f.held, machineID)
				close(done)
			}, nil
		}
		f.mu.Unlock()
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// freeze is a freeze of a guest's file systems that is in force.
type freeze struct {
	// ended is closed when the guest may have been thawed.
	ended <-chan struct{}
	// release thaws the guest. It reports whether the freeze lasted until the call.
	release func() (held bool)
}

// holdFreeze runs hold in a goroutine. hold returns when its context ends or the freeze does.
func holdFreeze(ctx context.Context, cancel context.CancelFunc, hold func(context.Context), thaw func()) freeze {
	ended := make(chan struct{})
	var holding sync.WaitGroup
	holding.Go(func() {
		hold(ctx)
		close(ended)
		thaw()
	})
	return freeze{ended, func() bool {
		held := true
		select {
		case <-ended:
			held = false
		default:
		}
		cancel()
		holding.Wait()
		return held
	}}
}

// QuiesceMachine freezes a guest's file systems until the caller ends the call, is gone, or takes
// too long. They are thawed in any case.
func (s machineService) QuiesceMachine(ctx context.Context, req *connect.Request[argonv1.QuiesceMachineRequest], stream *connect.ServerStream[argonv1.QuiesceMachineResponse]) error {
	p, err := s.parts()
	if err != nil {
		return err
	}
	m, here, err := p.findGuest(ctx, req.Msg.GetName(), req.Header())
	if err != nil {
		return err
	}
	if !here {
		return p.relay(ctx, m, func(ctx context.Context, machines argonv1connect.MachineServiceClient) error {
			there, err := machines.QuiesceMachine(ctx, handedOn(p, req.Msg))
			return pass(there, err, stream.Send)
		})
	}
	f, err := s.freezeLocal(ctx, p, m)
	if err != nil {
		return p.guestError(m, "file systems", err)
	}
	defer f.release()
	if err := stream.Send(&argonv1.QuiesceMachineResponse{}); err != nil {
		return err
	}
	if <-f.ended; ctx.Err() != nil {
		return nil
	}
	return failure(reasonTooSlow, "%s: guest file system freeze timed out after %v; thawed", resource{"machine", req.Msg.GetName()}, s.freezes.limit)
}

// quiesced runs do while a machine's file systems are frozen, if its guest has an agent, and
// otherwise without a freeze. It returns do's error, and in notQuiet why they were not frozen for
// all of that time.
func (a *API) quiesced(ctx context.Context, p *Parts, m *argonv1.Machine, do func() error) (notQuiet, err error) {
	var f freeze
	switch m.GetAssignment().GetServerId() {
	case "":
		notQuiet = errors.New("machine is not running")
	case p.ServerID:
		f, notQuiet = a.freezeLocal(ctx, p, m)
	default:
		f, notQuiet = a.freezeRemote(ctx, p, m)
	}
	if notQuiet != nil {
		return notQuiet, do()
	}
	defer func() {
		if !f.release() {
			notQuiet = errFreezeEnded
		}
	}()
	return nil, do()
}

// freezeLocal freezes a guest of this server.
func (a *API) freezeLocal(ctx context.Context, p *Parts, m *argonv1.Machine) (freeze, error) {
	id := m.GetMeta().GetId()
	unlock, err := a.freezes.lock(ctx, id)
	if err != nil {
		return freeze{}, err
	}
	thaw := func() {
		defer unlock()
		if err := p.Guests.Thaw(context.WithoutCancel(ctx), id); err != nil {
			p.Log.Warn("could not thaw a guest's file systems", "machine", m.GetMeta().GetName(), "err", err)
		}
	}
	switch err := p.Guests.Freeze(ctx, id); {
	case hasNoAgent(err):
		unlock()
		return freeze{}, err
	case err != nil:
		thaw() // some file systems may be frozen
		return freeze{}, err
	}
	limited, cancel := context.WithTimeout(ctx, a.freezes.limit)
	return holdFreeze(limited, cancel, func(ctx context.Context) { <-ctx.Done() }, thaw), nil
}

// freezeRemote has the machine's server freeze its guest. The report of a thaw there may arrive
// late, so the time limit is also counted here, from before the request.
func (a *API) freezeRemote(ctx context.Context, p *Parts, m *argonv1.Machine) (freeze, error) {
	machines, err := p.Peers.Machines(m.GetAssignment().GetServerId())
	if err != nil {
		return freeze{}, err
	}
	asked := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	stream, err := machines.QuiesceMachine(ctx, handedOn(p, &argonv1.QuiesceMachineRequest{Name: m.GetMeta().GetName()}))
	if err != nil {
		cancel()
		return freeze{}, err
	}
	if !stream.Receive() {
		defer cancel()
		return freeze{}, errors.Join(fmt.Errorf("freeze guest of machine %s", m.GetMeta().GetName()), stream.Err(), stream.Close())
	}
	f := holdFreeze(ctx, cancel, func(context.Context) { stream.Receive() }, func() { _ = stream.Close() })
	return freeze{f.ended, func() bool {
		inTime := time.Since(asked) < a.freezes.limit
		return f.release() && inTime
	}}, nil
}
