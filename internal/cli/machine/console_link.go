package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// consoleStream is the client side of the Console RPC.
type consoleStream = *connect.BidiStreamForClientSimple[argonv1.ConsoleRequest, argonv1.ConsoleResponse]

// consoleLink is a connection to a machine's console that reconnects when it breaks. One goroutine
// copies output and another sends input.
type consoleLink struct {
	client *client.Client
	name   string
	out    io.Writer
	// shown is the tail of the output printed so far.
	shown []byte

	mu     sync.Mutex
	stream consoleStream
	// pendingInput buffers what the user types before the first connection is established, up to
	// shownSize bytes.
	pendingInput []byte
}

const (
	// shownSize is how many bytes of recent console output are kept. After a reconnect, these bytes
	// identify the position at which to resume.
	shownSize = 4 << 10
	// reconnectTimeout bounds reconnection attempts. A machine whose server fails restarts on
	// another server within this time.
	reconnectTimeout = time.Minute
)

// open connects to the machine's console. If that fails, it returns the error that the server sent.
func (k *consoleLink) open(ctx context.Context) error {
	stream, err := k.client.Machines.Console(ctx)
	if err != nil {
		return err
	}
	if err := stream.Send(&argonv1.ConsoleRequest{Name: k.name, Shown: k.shown}); err != nil {
		// Read the server's response to get the actual error.
		_, err = stream.Receive()
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.stream = stream
	if len(k.pendingInput) > 0 {
		_ = stream.Send(&argonv1.ConsoleRequest{Data: k.pendingInput}) // Receive reports any error.
		k.pendingInput = nil
	}
	return nil
}

// isStarting reports whether the machine is about to run, and describes its progress.
func (k *consoleLink) isStarting(ctx context.Context) (why string, waits bool) {
	m, err := client.Get[*argonv1.Machine](ctx, k.client, k.name)
	if err != nil || !client.ShouldRun(m) || record.GuestIn(client.State(m)) {
		return "", false
	}
	return cmp.Or(m.GetStatus().GetReason(), record.FormatEnum(m.GetStatus().GetState())), true
}

// await connects once the machine is running. It returns the server's error if the machine is
// stopped in the meantime.
func (k *consoleLink) await(ctx context.Context) error {
	for {
		if err := backoff.Sleep(ctx, watch.PollInterval); err != nil {
			return err
		}
		if _, waits := k.isStarting(ctx); waits {
			continue
		}
		if err := k.open(ctx); !watch.IsTransient(err) {
			return err
		}
	}
}

// send sends input to the console. Input is lost while a broken connection is being restored, as on
// an unplugged serial line.
func (k *consoleLink) send(typed []byte) {
	k.mu.Lock()
	stream := k.stream
	if stream == nil {
		k.pendingInput = append(k.pendingInput, typed...)
		k.pendingInput = k.pendingInput[:min(len(k.pendingInput), shownSize)]
	}
	k.mu.Unlock()
	if stream == nil {
		return
	}
	_ = stream.Send(&argonv1.ConsoleRequest{Data: typed}) // Receive reports any error.
}

// copyOutput prints console output until the connection ends. It returns nil if the stream ended
// normally.
func (k *consoleLink) copyOutput() error {
	for {
		res, err := k.stream.Receive()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := k.out.Write(res.GetData()); err != nil {
			return fmt.Errorf("machine console: %w", err)
		}
		k.shown = append(k.shown, res.GetData()...)
		k.shown = k.shown[max(0, len(k.shown)-shownSize):]
	}
}

// reconnect reopens the console connection after it has ended, and reports whether it succeeded. It
// returns false immediately if no console output was ever received. It also gives up when the
// machine's desired state is no longer "running".
func (k *consoleLink) reconnect(ctx context.Context) bool {
	if len(k.shown) == 0 {
		return false
	}
	limit := time.After(reconnectTimeout)
	for {
		select {
		case <-ctx.Done():
			return false
		case <-limit:
			return false
		case <-time.After(watch.PollInterval):
		}
		m, err := client.Get[*argonv1.Machine](ctx, k.client, k.name)
		switch {
		case err != nil && !watch.IsTransient(err):
			return false
		case err == nil && !client.ShouldRun(m):
			return false
		case err == nil && client.IsRunning(m) && k.open(ctx) == nil:
			return true
		}
	}
}
