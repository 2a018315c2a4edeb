package machines

import (
	"bytes"
	"context"
	"errors"
	"io"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// consoleBufferSize is the size of a console read, in bytes.
const consoleBufferSize = 16 << 10

type consoleStream = resource.Stream[argonv1.ConsoleRequest, argonv1.ConsoleResponse]

// Console connects the caller to a guest's serial console. It returns when the guest exits or the
// caller disconnects.
func (s Service) Console(ctx context.Context, stream consoleStream) error {
	first, err := stream.Receive()
	if errors.Is(err, io.EOF) {
		return resource.Invalidf("the first message of the stream must name the machine")
	}
	if err != nil {
		return err
	}
	m, here, err := findGuest(ctx, s.Env, first.GetName())
	if err != nil {
		return err
	}
	if !here {
		there, err := s.Env.Peers.Machines(m.GetAssignment().GetServerId())
		if err != nil {
			return err
		}
		return resource.ProxyStream(resource.Pin(ctx, catalog.KindMachine, m.GetMeta()), stream, first, there.Console)
	}
	console, err := s.Env.Consoles.Open(ctx, m.GetMeta().GetId())
	if err != nil {
		return s.Env.GuestError(m, "console", err)
	}
	return pipe(ctx, skipShownHistory(console, first.GetShown()), first.GetData(), func() ([]byte, error) {
		msg, err := stream.Receive()
		return msg.GetData(), err
	}, func(data []byte) error {
		return stream.Send(&argonv1.ConsoleResponse{Data: data})
	})
}

// findGuest looks up a running machine and reports whether the call should be served on this
// server. A forwarded call is never forwarded again.
func findGuest(ctx context.Context, env *resource.Env, name string) (m *catalogv1.Machine, here bool, err error) {
	return findWorkload(ctx, env, name, rejectInstance)
}

// findWorkload is like findGuest, but check decides which kinds of workload are accepted.
func findWorkload(
	ctx context.Context, env *resource.Env, name string, check func(*catalogv1.Machine) error,
) (m *catalogv1.Machine, here bool, err error) {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return nil, false, err
	}
	m, ok := resource.ByName(&st.Machines, name)
	if !ok && st.ScopeServerID != "" { // The view is partial, and the machine may run on another server.
		m, err = env.Store.Machines.ByNameIn(ctx, st.Project(), name)
		if err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return nil, false, resource.QuorumError(ctx, err)
		}
		ok = err == nil
	}
	if !ok {
		return nil, false, resource.NotFound("machine", name)
	}
	if err := check(m); err != nil {
		return nil, false, err
	}
	switch at := m.GetAssignment().GetServerId(); {
	case at == "":
		return nil, false, resource.Errorf(resource.ReasonNotRunning, "%s is not running", subject(m)).
			Suggest(resource.Remedy(resource.ActionStart, "machine", name))
	case at == env.ServerID || resource.IsForwarded(ctx):
		return m, true, nil
	case !placement.Alive(st, at):
		return nil, false, resource.Errorf(resource.ReasonUnavailable, "%s: its server %s is down",
			subject(m), resource.ServerName(st, at))
	}
	return m, false, nil
}

// skipShownHistory wraps a console to omit the history that the caller has already seen.
func skipShownHistory(console io.ReadWriteCloser, shown []byte) io.ReadWriteCloser {
	if len(shown) == 0 {
		return console
	}
	return &resumedConsole{ReadWriteCloser: console, shown: shown}
}

// resumedConsole wraps a console for a client that reconnects. The first read returns the console's
// history, so resumedConsole removes the part of that read that the client has already seen.
type resumedConsole struct {
	io.ReadWriteCloser
	shown, rest []byte
}

// historySize is the maximum size of a console's history, in bytes.
const historySize = 64 << 10

func (r *resumedConsole) Read(p []byte) (int, error) {
	if r.shown != nil {
		history := make([]byte, historySize)
		n, err := r.ReadWriteCloser.Read(history)
		r.rest = history[:n]
		if i := bytes.LastIndex(r.rest, r.shown); i >= 0 {
			r.rest = r.rest[i+len(r.shown):]
		}
		r.shown = nil
		if err != nil {
			return 0, err
		}
	}
	if len(r.rest) > 0 {
		n := copy(p, r.rest)
		r.rest = r.rest[n:]
		return n, nil
	}
	return r.ReadWriteCloser.Read(p)
}

// pipe copies data between a caller and a guest's console or display until either side ends. The
// goroutine that reads from the caller exits when the handler's stream is closed.
func pipe(ctx context.Context, guest io.ReadWriteCloser, first []byte, receive func() ([]byte, error), send func([]byte) error) error {
	stop := context.AfterFunc(ctx, func() { _ = guest.Close() })
	defer stop()
	go func() {
		// This goroutine exits when the handler returns and closes the stream.
		data := first
		for {
			if len(data) > 0 {
				if _, err := guest.Write(data); err != nil {
					return
				}
			}
			var err error
			if data, err = receive(); err != nil {
				return // the caller has finished sending, but may still read
			}
		}
	}()
	defer guest.Close()
	buf := make([]byte, consoleBufferSize)
	for {
		n, err := guest.Read(buf)
		if n > 0 {
			if err := send(buf[:n]); err != nil {
				return err
			}
		}
		var refused *resource.Error // returned by the machine's server
		if errors.As(err, &refused) && ctx.Err() == nil {
			return err
		}
		if err != nil {
			return nil // the guest exited or the caller disconnected
		}
	}
}
