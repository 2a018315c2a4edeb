package watch

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file resumes the streams of commands that run in follow mode (-f) after a daemon reload or a
// server failure.

const (
	// followOutage is how long `events -f` and `logs -f` try to reconnect.
	followOutage = 10 * time.Minute
	// reconnectFirst and reconnectLongest bound the pause between two attempts.
	reconnectFirst, reconnectLongest = 100 * time.Millisecond, 2 * time.Second
)

// errConnectionLost reports a stream that broke without an explanation from the server.
var errConnectionLost = errors.New("lost the connection to the server")

// streamError classifies the error with which a stream ended.
func streamError(ctx context.Context, err error) error {
	if err != nil && ctx.Err() == nil && !IsTransient(err) && command.CertificateError(err) == "" &&
		(!connect.IsWireError(err) || connect.CodeOf(err) == connect.CodeCanceled) {
		return fmt.Errorf("%w: %w", errConnectionLost, err)
	}
	return err
}

// reconnecting calls the "attempt" function again whenever a stream breaks. It gives up once it has
// been unable to connect for longer than "outage". If the very first attempt fails to connect,
// reconnecting returns that error without retrying.
func reconnecting(ctx context.Context, outage time.Duration, attempt func() (connected bool, err error)) error {
	var broke time.Time
	for failures := 1; ; failures++ {
		connected, err := attempt()
		if connected {
			broke, failures = time.Now(), 1
		}
		switch {
		case broke.IsZero(), ctx.Err() != nil, !errors.Is(err, errConnectionLost) && !IsTransient(err):
			return err
		case time.Since(broke) > outage:
			return fmt.Errorf("%w, and could not reconnect for %v: %s", errConnectionLost, outage, command.DescribeError(err))
		}
		if err := (backoff.Exponential{Initial: reconnectFirst, Max: reconnectLongest}).Wait(ctx, failures); err != nil {
			return err
		}
	}
}

// Resumable is a follow-mode stream that reconnects after a failure and continues from the last
// response received.
type Resumable[Req, Res any] struct {
	Open func(context.Context, *Req) (*connect.ServerStreamForClient[Res], error)
	Req  *Req
	// Show prints a response.
	Show func(*Res) error
	// Advance updates Req so that a reconnect resumes after the given response. It returns false if
	// resuming is impossible, because the server is too old or the stream is not in follow mode.
	Advance func(*Res) bool
	// Finite is set if the server is expected to end the stream. If Finite is not set, a stream
	// that ends without an error means that the daemon is stopping.
	Finite bool
}

// Run prints the stream until it ends or the operator interrupts; an interrupt returns nil.
func (s Resumable[Req, Res]) Run(ctx context.Context) error {
	err := reconnecting(ctx, followOutage, func() (connected bool, err error) {
		stream, err := s.Open(ctx, s.Req)
		if err != nil {
			return false, streamError(ctx, err)
		}
		defer stream.Close()
		for stream.Receive() {
			if err := s.Show(stream.Msg()); err != nil {
				return connected, err
			}
			connected = s.Advance(stream.Msg()) || connected
		}
		if stream.Err() == nil && connected && !s.Finite {
			return true, errConnectionLost
		}
		return connected, streamError(ctx, stream.Err())
	})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// IsTransient reports whether a failed call may succeed if it is retried.
func IsTransient(err error) bool {
	var unreachable *client.UnreachableError
	code := connect.CodeOf(err)
	return errors.As(err, &unreachable) || code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded
}
