package disk

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume/nbd/blockdev"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// volume is an NBD client that survives restarts of the server: requests block and are retried. It
// is safe for concurrent use.
type volume struct {
	socket string
	size   atomic.Int64 // in bytes; never decreases
	log    *slog.Logger

	mu     sync.Mutex
	client *nbdclient.Client // nil while disconnected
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

// close disconnects. No request may be in flight.
func (v *volume) close() {
	if v.client != nil {
		v.client.Abort()
	}
}

// grow refreshes the volume's size. It fails if the volume is smaller than the given minimum, in
// bytes.
func (v *volume) grow(ctx context.Context, least int64) error {
	size, err := blockdev.SizeOf(ctx, v.socket, least)
	if err == nil {
		v.size.Store(size)
	}
	return err
}

// pauses is the backoff between attempts to repeat a request.
var pauses = backoff.Exponential{Initial: 5 * time.Millisecond, Max: time.Second}

// current returns the connection. If there is none, it reconnects while other callers block.
func (v *volume) current(ctx context.Context) (*nbdclient.Client, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.client != nil {
		return v.client, nil
	}
	err := blockdev.Await(ctx, v.socket, v.log, func() error {
		c, err := nbdclient.Dial(ctx, v.socket, nbdclient.Options{})
		if err != nil {
			return err
		}
		if was := v.size.Load(); c.Size < was {
			c.Abort()
			return fmt.Errorf("volume shrank from %d to %d bytes", was, c.Size)
		}
		v.client = c
		return nil
	})
	return v.client, err
}

// dropClient discards a broken connection.
func (v *volume) dropClient(c *nbdclient.Client) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.client == c {
		v.client = nil
	}
	c.Abort()
}

// do retries a request until the volume replies. If the volume is full, do waits for free space,
// just as a virtual machine pauses on a full disk. Any other error from the volume is returned.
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
				v.log.Warn("volume is full; blocking writes", "socket", v.socket)
			}
		case errno != 0 && errno != proto.ESHUTDOWN:
			return err
		default:
			v.dropClient(c)
			if failures == 10 {
				v.log.Error("volume connection keeps failing", "socket", v.socket, "err", err)
			}
		}
		if err := backoff.Sleep(ctx, pauses.After(failures)); err != nil {
			return err
		}
	}
}

// maxStatusBytes is the maximum range of a block status request. NBD lengths have 32 bits.
const maxStatusBytes = 1 << 30

// extent returns the length of the extent that starts at the given offset, and whether the extent
// is known to contain only zeros.
func (v *volume) extent(ctx context.Context, off, most int64) (n int64, zero bool, err error) {
	length := min(maxStatusBytes, most)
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
