package ops

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// CallMachineServer hands a call on to the machine's server.
func (p *Parts) CallMachineServer(ctx context.Context, m *argonv1.Machine, call func(context.Context, MachinePeer) error) error {
	machines, err := p.Peers.Machines(m.GetAssignment().GetServerId())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return call(ctx, machines)
}

// CopyResponses sends on what comes from another server, until its end.
func CopyResponses[M any](there PeerResponses[M], err error, send func(*M) error) error {
	if err != nil {
		return err
	}
	defer there.Close()
	for there.Receive() {
		if err := send(there.Msg()); err != nil {
			return err
		}
	}
	return there.Err()
}

// HasNoAgent: nothing was asked of the guest.
func HasNoAgent(err error) bool {
	return errors.Is(err, hypervisor.ErrNoAgent) || errors.Is(err, fs.ErrNotExist)
}

// RemoteServer returns the named server, or nil if the name is empty or is this server's.
// It rejects a forwarded call that reached the wrong server.
func (p *Parts) RemoteServer(ctx context.Context, name string) (*argonv1.Server, error) {
	if name == "" {
		return nil, nil
	}
	// Not fresh: this is for when things are as they should not be.
	there, ok := ByName(&p.View.State().Servers, name)
	switch {
	case !ok:
		return nil, NotFound("server", name)
	case there.GetMeta().GetId() == p.ServerID:
		return nil, nil
	case IsForwarded(ctx):
		return nil, Errorf(ReasonUnsuitable, "%s is another one than was asked: try again", Resource{"server", name})
	}
	return there, nil
}

// ProxyStream has another server answer a call of which both sides send several messages.
func ProxyStream[Req, Res any](ctx context.Context, stream Stream[Req, Res], first *Req, call func(context.Context) PeerStream[Req, Res]) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	there := call(ctx)
	if err := there.Send(first); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	go func() {
		for {
			m, err := stream.Receive()
			if err != nil {
				_ = there.CloseRequest()
				return
			}
			if there.Send(m) != nil {
				return // Receive tells why
			}
		}
	}()
	defer there.CloseResponse()
	for {
		m, err := there.Receive()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := stream.Send(m); err != nil {
			return err
		}
	}
}

// GuestError says what can't be had of a guest here.
func (p *Parts) GuestError(m *argonv1.Machine, what string, err error) error {
	name := m.GetMeta().GetName()
	if errors.Is(err, fs.ErrNotExist) {
		return Errorf(ReasonNotRunning, "%s does not run on server %s yet: %s", Resource{"machine", name}, ServerName(p.View.State(), m.GetAssignment().GetServerId()), m.GetStatus().GetReason())
	}
	return fmt.Errorf("%s of %s %s: %w", what, record.Noun(m), name, err)
}
