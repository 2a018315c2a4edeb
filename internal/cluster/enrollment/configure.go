package enrollment

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/discovery"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// Init creates a cluster with this server as its first member, and waits until the server is ready.
func (e *Enrollment) Init(ctx context.Context, req *argonv1.InitRequest) (*argonv1.InitResponse, error) {
	return configure(ctx, e, req.GetAddress(), "", func(address string) (*argonv1.InitResponse, error) {
		if err := dataport.CheckAddress(ctx, req.GetDataAddress(), cmp.Or(address, e.address)); err != nil {
			return nil, err
		}
		req.Address = address
		return e.opts.Member.Init(ctx, req)
	})
}

// Join adds this server to an existing cluster, and waits until the server is ready.
func (e *Enrollment) Join(ctx context.Context, req *argonv1.JoinRequest) (*argonv1.JoinResponse, error) {
	return configure(ctx, e, req.GetOwnAddress(), req.GetAddress(), func(address string) (*argonv1.JoinResponse, error) {
		if err := dataport.CheckAddress(ctx, req.GetDataAddress(), cmp.Or(address, e.address)); err != nil {
			return nil, err
		}
		req.OwnAddress = address
		return e.opts.Member.Join(ctx, req)
	})
}

// configure makes this server a cluster member and waits until the server is ready. The server uses
// the requested address. If none was requested, it uses the local address from which it would
// connect to peerAddress.
func configure[R any](ctx context.Context, e *Enrollment, requested, peerAddress string, do func(address string) (*R, error)) (*R, error) {
	e.configuring.Lock()
	defer e.configuring.Unlock()
	res, err := applyMembership(ctx, e, requested, peerAddress, do)
	if err != nil {
		return nil, err
	}
	select {
	case <-e.opts.Ready:
		return res, nil
	case <-e.opts.Stopped:
		return nil, errors.New("this server joined the cluster but then stopped; check its log and start it again")
	case <-ctx.Done():
		return nil, fmt.Errorf("this server joined the cluster but is still starting: %w", ctx.Err())
	}
}

// applyMembership opens the server's ports and then calls the "do" function, which performs the
// Init or Join. The ports must be listening before the server's address is announced to other
// servers. The caller must hold e.configuring.
func applyMembership[R any](
	ctx context.Context, e *Enrollment, requested, peerAddress string, do func(address string) (*R, error),
) (*R, error) {
	if chans.IsClosed(e.listening) {
		res, err := do(requested)
		e.markConfigured()
		return res, err
	}
	if requested == "" {
		var err error
		if requested, err = discovery.FindAddress(ctx, peerAddress); err != nil {
			return nil, err
		}
	}
	ports, err := e.opts.Listen(ctx, requested)
	if err != nil {
		return nil, err
	}
	res, err := do(requested)
	if !e.opts.Member.Configured() {
		ports.Close()
		return nil, err
	}
	e.address = requested
	e.setListeners(ports)
	e.markConfigured()
	return res, err
}

// markConfigured signals that this server belongs to a cluster, so that the components that need a
// cluster can start. It does nothing unless the server has been admitted. If a join fails after
// admission, the server is still a member and keeps retrying its startup.
func (e *Enrollment) markConfigured() {
	if e.opts.Member.Configured() && !chans.IsClosed(e.configured) {
		close(e.configured)
	}
}
