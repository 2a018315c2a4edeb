package machineops

import (
	"bytes"
	"context"
	"errors"
	"io"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// consolePiece is how much is read from a console at once, in bytes.
const consolePiece = 16 << 10

type consoleStream = ops.Stream[argonv1.ConsoleRequest, argonv1.ConsoleResponse]

// Console carries bytes between the caller and a guest's serial console. It
// ends when the guest does, or when the caller goes away.
func (s Machines) Console(ctx context.Context, stream consoleStream) error {
	first, err := stream.Receive()
	if errors.Is(err, io.EOF) {
		return ops.Invalidf("name the machine in the first message")
	}
	if err != nil {
		return err
	}
	m, here, err := findGuest(ctx, s.Parts, first.GetName())
	if err != nil {
		return err
	}
	if !here {
		return forwardConsole(ctx, s.Parts, stream, first, m.GetAssignment().GetServerId())
	}
	console, err := s.Parts.Consoles.Open(ctx, m.GetMeta().GetId())
	if err != nil {
		return s.Parts.GuestError(m, "console", err)
	}
	return Pipe(ctx, behind(console, first.GetShown()), first.GetData(), func() ([]byte, error) {
		msg, err := stream.Receive()
		return msg.GetData(), err
	}, func(data []byte) error {
		return stream.Send(&argonv1.ConsoleResponse{Data: data})
	})
}

// findGuest finds the server of a machine that runs. A call that another server
// handed on is served here or not at all.
func findGuest(ctx context.Context, p *ops.Parts, name string) (m *argonv1.Machine, here bool, err error) {
	st, err := p.CurrentState(ctx)
	if err != nil {
		return nil, false, err
	}
	m, ok := ops.ByName(&st.Machines, name)
	if !ok && st.Of != "" { // it may run elsewhere
		m, err = p.Store.Machines.ByName(ctx, name)
		if err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return nil, false, ops.QuorumError(ctx, err)
		}
		ok = err == nil
	}
	if !ok {
		return nil, false, ops.NotFound("machine", name)
	}
	if err := rejectCopy(m); err != nil {
		return nil, false, err
	}
	switch at := m.GetAssignment().GetServerId(); {
	case at == "":
		return nil, false, ops.Errorf(ops.ReasonNotRunning, "%s is not running", ops.Resource{Kind: "machine", Name: name}).
			Suggest(ops.Remedy(ops.ActionStart, "machine", name))
	case at == p.ServerID || ops.IsForwarded(ctx):
		return m, true, nil
	case !placement.Alive(st, at):
		return nil, false, ops.Errorf(ops.ReasonUnavailable, "%s: its server %s is down", ops.Resource{Kind: "machine", Name: name}, ops.ServerName(st, at))
	}
	return m, false, nil
}

// behind is a console whose history begins behind what was shown already.
func behind(console io.ReadWriteCloser, shown []byte) io.ReadWriteCloser {
	if len(shown) == 0 {
		return console
	}
	return &resumed{ReadWriteCloser: console, shown: shown}
}

// resumed leaves out of the first read, which has the history, what was shown.
type resumed struct {
	io.ReadWriteCloser
	shown, rest []byte
}

// historySize is what a console tells of the past at most, in bytes.
const historySize = 64 << 10

func (r *resumed) Read(p []byte) (int, error) {
	for r.shown != nil {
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

// Pipe copies between a caller and something of a guest's, and ends when either
// side does. The goroutine that reads from the caller ends with the handler's
// stream.
func Pipe(ctx context.Context, guest io.ReadWriteCloser, first []byte, receive func() ([]byte, error), send func([]byte) error) error {
	stop := context.AfterFunc(ctx, func() { _ = guest.Close() })
	defer stop()
	go func() {
		// The stream ends when the handler returns, and with it this.
		data := first
		for {
			if len(data) > 0 {
				if _, err := guest.Write(data); err != nil {
					return
				}
			}
			var err error
			if data, err = receive(); err != nil {
				return // the caller sends no more, and may go on reading
			}
		}
	}()
	defer guest.Close()
	buf := make([]byte, consolePiece)
	for {
		n, err := guest.Read(buf)
		if n > 0 {
			if err := send(buf[:n]); err != nil {
				return err
			}
		}
		var refused *ops.Error // by the machine's server
		if errors.As(err, &refused) && ctx.Err() == nil {
			return err
		}
		if err != nil {
			return nil // the guest ended, or the caller went away
		}
	}
}

// forwardConsole has the server that runs the machine answer.
func forwardConsole(ctx context.Context, p *ops.Parts, stream consoleStream, first *argonv1.ConsoleRequest, serverID string) error {
	machines, err := p.Peers.Machines(serverID)
	if err != nil {
		return err
	}
	return ops.ProxyStream(ctx, stream, first, machines.Console)
}
