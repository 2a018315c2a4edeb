package disk

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// volume is one that is there whatever becomes of who serves it: what it is asked for waits,
// and is asked for again. Safe for concurrent use.
type volume struct {
	socket string
	size   atomic.Int64 // in bytes; it only grows
	log    *slog.Logger

	mu     sync.Mutex
	client *nbdclient.Client // nil: there is none now
}

// connect waits until the volume is served for the first time.
func connect(ctx context.Context, socket string, log *slog.Logger) (*volume, error) {
	v := &volume{socket: socket, log: log}
	c, err := v.current(ctx)
	if err != nil {
		return nil, err
	}
	v.size.Store(c.Size)
	return v, nil
}

// close lets go of it. Nothing may be under way.
func (v *volume) close() {
	if v.client != nil {
		v.client.Abort()
	}
}

// grow finds out how large the volume is now: at least so many bytes, or it is an error.
func (v *volume) grow(ctx context.Context, least int64) error {
	size, err := sizeOf(ctx, v.socket, least)
	if err == nil {
		v.size.Store(size)
	}
	return err
}

// sizeOf is how large a volume is: at least so many bytes, or it is an error.
func sizeOf(ctx context.Context, socket string, least int64) (int64, error) {
	c, err := nbdclient.Dial(ctx, socket, nbdclient.Options{})
	if err != nil {
		return 0, fmt.Errorf("asking for the volume's size: %w", err)
	}
	c.Abort()
	if c.Size < least {
		return 0, fmt.Errorf("the volume has %d bytes, and not %d", c.Size, least)
	}
	return c.Size, nil
}

// pauses are those between attempts to connect, and to write to a full volume.
var pauses = backoff.Pauses{First: 5 * time.Millisecond, Longest: time.Second}

// await connects to a volume once that is served.
func await(ctx context.Context, socket string, log *slog.Logger, dial func() error) error {
	for failures := 1; ; failures++ {
		err := dial()
		if err == nil {
			return nil
		}
		if failures == 10 {
			log.Warn("a volume is not served; it is waited for", "socket", socket, "err", err)
		}
		if backoff.Sleep(ctx, pauses.After(failures)) != nil {
			return fmt.Errorf("connecting to the volume: %w", errors.Join(ctx.Err(), err))
		}
	}
}

// current is a connection; if there is none, it makes one, and whoever needs it waits.
func (v *volume) current(ctx context.Context) (*nbdclient.Client, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.client != nil {
		return v.client, nil
	}
	err := await(ctx, v.socket, v.log, func() error {
		c, err := nbdclient.Dial(ctx, v.socket, nbdclient.Options{})
		if err != nil {
			return err
		}
		if was := v.size.Load(); c.Size < was {
			c.Abort()
			return fmt.Errorf("the volume has shrunk from %d bytes to %d", was, c.Size)
		}
		v.client = c
		return nil
	})
	return v.client, err
}

// lost forgets a connection that has ended.
func (v *volume) lost(c *nbdclient.Client) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.client == c {
		v.client = nil
	}
	c.Abort()
}

// do asks the volume until it answers. A full one is waited for, as a machine does. An error
// is the volume's own answer.
func (v *volume) do(ctx context.Context, call *nbdclient.Call) error {
	for failures := 1; ; failures++ {
		c, err := v.current(ctx)
		if err != nil {
			return err
		}
		err = c.Do(call)
		switch errno := nbdclient.Errno(err); {
		case err == nil:
			return nil
		case errno == proto.ENOSPC:
			if failures == 1 {
				v.log.Warn("the volume is full; writers wait", "socket", v.socket)
			}
			if err := backoff.Sleep(ctx, pauses.After(failures)); err != nil {
				return err
			}
		case errno != 0 && errno != proto.ESHUTDOWN:
			return err
		default:
			v.lost(c)
			if failures == 10 {
				v.log.Error("a volume's connections end", "socket", v.socket, "err", err)
			}
			if err := backoff.Sleep(ctx, pauses.After(failures)); err != nil {
				return err
			}
		}
	}
}

// maxAsked bounds one question for what is stored, in bytes: lengths have 32 bits.
const maxAsked = 1 << 30

// extent is how far a range goes, and whether it is known to be zeros.
func (v *volume) extent(ctx context.Context, off, most int64) (n int64, zero bool, err error) {
	length := min(maxAsked, most)
	c, err := v.current(ctx)
	if err != nil || !c.Contexts {
		return length, false, err
	}
	call := &nbdclient.Call{Command: proto.CmdBlockStatus, Off: off, Len: length}
	if err := v.do(ctx, call); err != nil || len(call.Extents) == 0 || call.Extents[0].Len == 0 {
		return length, false, err
	}
	return min(length, call.Extents[0].Len), call.Extents[0].Flags&proto.StateZero != 0, nil
}
