package resource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// CallMachineServer forwards a call to the server that the machine is assigned to.
func (env *Env) CallMachineServer(ctx context.Context, m *catalogv1.Machine, call func(context.Context, peer.Machines) error) error {
	machines, err := env.Peers.Machines(m.GetAssignment().GetServerId())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return call(ctx, machines)
}

// CopyResponses relays a peer's responses until the stream ends.
func CopyResponses[M any](there peer.Responses[M], err error, send func(*M) error) error {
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

// HasNoAgent reports whether err means that no guest agent was reachable. In that case, no request
// was sent to the guest.
func HasNoAgent(err error) bool {
	return errors.Is(err, hypervisor.ErrNoAgent) || errors.Is(err, fs.ErrNotExist)
}

// RemoteServer returns the record of the named server. It returns nil if the name is empty or is
// the local server's name. It returns an error if the call was forwarded and has reached the wrong
// server.
func (env *Env) RemoteServer(ctx context.Context, name string) (*argonv1.Server, error) {
	if name == "" {
		return nil, nil
	}
	// Use the cached state, because this must also work when the cluster is unhealthy.
	there, ok := ByName(&env.View.State().Servers, name)
	switch {
	case !ok:
		return nil, NotFound("server", name)
	case there.GetMeta().GetId() == env.ServerID:
		return nil, nil
	case IsForwarded(ctx):
		return nil, Errorf(ReasonUnsuitable, "call for %s was forwarded to the wrong server: try again", Object{"server", name})
	}
	return there, nil
}

// ProxyStream forwards a bidirectional stream to another server.
func ProxyStream[Req, Res any](
	ctx context.Context, stream Stream[Req, Res], first *Req, call func(context.Context) (peer.Stream[Req, Res], error),
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	there, err := call(ctx)
	if err != nil {
		return err
	}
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
				return // The Receive loop below returns the cause.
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

// GuestError returns the error for a failure to access a guest on this server. The argument named
// "what" describes the part of the guest that was accessed.
func (env *Env) GuestError(m *catalogv1.Machine, what string, err error) error {
	name := m.GetMeta().GetName()
	if errors.Is(err, fs.ErrNotExist) {
		return Errorf(ReasonNotRunning, "%s is not running on server %s yet: %s",
			Object{"machine", name}, ServerName(env.View.State(), m.GetAssignment().GetServerId()),
			cmp.Or(m.GetStatus().GetReason(), "it is starting"))
	}
	return fmt.Errorf("%s of %s %s: %w", what, record.Noun(m), name, err)
}

type forwardedKey struct{}

// WithForwarded returns a context that records whether another server forwarded the operation.
func WithForwarded(ctx context.Context, forwarded bool) context.Context {
	return context.WithValue(ctx, forwardedKey{}, forwarded)
}

// IsForwarded reports whether another server forwarded the operation. Such an operation is not
// forwarded again, so that servers with different views of the catalog cannot form a loop. Any
// caller can set this flag, so it must not be used for authentication.
func IsForwarded(ctx context.Context) bool {
	forwarded, _ := ctx.Value(forwardedKey{}).(bool)
	return forwarded
}

// askConcurrency limits the concurrent calls of AskServers.
const askConcurrency = 32

// AskServers calls a method without arguments on all live servers, and returns the responses by server ID. It omits the
// servers that fail or do not respond within the timeout. local is this server's implementation of the method.
func AskServers[Req, Res any](
	ctx context.Context, env *Env, timeout time.Duration, local func(context.Context, *Req) (*Res, error),
	remote func(peer.Server, context.Context, *Req) (*Res, error),
) map[string]*Res {
	ask := func(serverID string) (*Res, error) {
		ctx, cancel := env.View.WithTimeout(ctx, timeout)
		defer cancel()
		if serverID == env.ServerID {
			return local(ctx, new(Req))
		}
		there, err := env.Peers.Peer(serverID)
		if err != nil {
			return nil, err
		}
		return remote(there, ctx, new(Req))
	}
	responses := map[string]*Res{}
	var mu sync.Mutex
	calls := panics.NewGroup()
	calls.SetLimit(askConcurrency)
	for id := range env.View.State().Leases.All() {
		calls.Go(func() error {
			res, err := ask(id)
			if err != nil {
				return fmt.Errorf("server %s: %w", id, err)
			}
			mu.Lock()
			defer mu.Unlock()
			responses[id] = res
			return nil
		})
	}
	if err := calls.Wait(); err != nil {
		env.Log.Debug("a server did not answer", "err", err)
	}
	return responses
}
