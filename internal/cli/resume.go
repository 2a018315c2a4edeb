package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file keeps following streams going across daemon reloads and server failures.

const (
	// followOutage is how long `events -f` and `logs -f` try to reconnect.
	followOutage = 10 * time.Minute
	// reconnectFirst and reconnectLongest bound the pause between two attempts.
	reconnectFirst, reconnectLongest = 100 * time.Millisecond, 2 * time.Second
)

// errServerWent reports a stream that broke without an explanation from the server.
var errServerWent = errors.New("lost the connection to the server")

// streamError classifies the error with which a stream ended.
func streamError(ctx context.Context, err error) error {
	if err != nil && ctx.Err() == nil && !transient(err) && certificateError(err) == "" &&
		(!connect.IsWireError(err) || connect.CodeOf(err) == connect.CodeCanceled) {
		return fmt.Errorf("%w: %w", errServerWent, err)
	}
	return err
}

// reconnecting calls attempt again whenever a stream breaks, until no attempt has connected for
// the length of outage. If the first attempt does not connect, its error is final.
func reconnecting(ctx context.Context, outage time.Duration, attempt func() (connected bool, err error)) error {
	var broke time.Time
	for failures := 1; ; failures++ {
		connected, err := attempt()
		if connected {
			broke, failures = time.Now(), 1
		}
		switch {
		case broke.IsZero(), ctx.Err() != nil, !errors.Is(err, errServerWent) && !transient(err):
			return err
		case time.Since(broke) > outage:
			return fmt.Errorf("%w, and could not reconnect for %v: %s", errServerWent, outage, describe(err))
		}
		if err := (backoff.Pauses{First: reconnectFirst, Longest: reconnectLongest}).Wait(ctx, failures); err != nil {
			return err
		}
	}
}

// resumable is a following stream that can continue where it broke.
type resumable[Req, Res any] struct {
	open func(context.Context, *connect.Request[Req]) (*connect.ServerStreamForClient[Res], error)
	req  *Req
	// show prints a response.
	show func(*Res) error
	// advance changes req to continue behind a response. It reports false if it cannot, because
	// the server is too old or the stream does not follow.
	advance func(*Res) bool
	// finite is set if the server ends the stream normally. Otherwise a normal end means that the
	// daemon is stopping.
	finite bool
}

// run prints the stream until it ends or the operator interrupts; an interrupt returns nil.
func (s resumable[Req, Res]) run(ctx context.Context) error {
	err := reconnecting(ctx, followOutage, func() (connected bool, err error) {
		stream, err := s.open(ctx, connect.NewRequest(s.req))
		if err != nil {
			return false, streamError(ctx, err)
		}
		defer stream.Close()
		for stream.Receive() {
			if err := s.show(stream.Msg()); err != nil {
				return connected, err
			}
			connected = s.advance(stream.Msg()) || connected
		}
		if stream.Err() == nil && connected && !s.finite {
			return true, errServerWent
		}
		return connected, streamError(ctx, stream.Err())
	})
	if ctx.Err() != nil {
		return nil
	}
	return err
}
