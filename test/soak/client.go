package soak

import (
	"errors"
	"fmt"

	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// ErrViolation indicates that a volume broke its guarantees: it lost or corrupted data, or returned
// an error that it must never return.
var ErrViolation = errors.New("volume violated its guarantees")

// Work sends random requests, chosen by the Ledger, to the volume one at a time until the given
// channel is closed. It calls the answered callback after each request. An error other than
// ErrViolation means that the connection has ended.
func (l *Ledger) Work(client *nbdclient.Client, enough <-chan struct{}, answered func()) error {
	for {
		select {
		case <-enough:
			return nil
		default:
		}
		o := l.Begin()
		err := client.Do(call(o))
		answered()
		if wrong := l.End(o, err == nil); wrong != nil {
			return fmt.Errorf("%w: %w", ErrViolation, wrong)
		}
		if err != nil {
			return fmt.Errorf("write: %w", classifyError(err))
		}
	}
}

// Verify reads all sectors that the Ledger tracks and checks their contents. It must not run
// concurrently with Work.
func (l *Ledger) Verify(client *nbdclient.Client, answered func()) error {
	const chunk = 512
	buf := make([]byte, chunk*CellSize)
	for first := 0; first < l.Cells(); first += chunk {
		p := buf[:min(chunk, l.Cells()-first)*CellSize]
		if _, err := client.ReadAt(p, l.Off(first)); err != nil {
			return fmt.Errorf("read back data: %w", classifyError(err))
		}
		answered()
		if err := l.Observe(first, p); err != nil {
			return fmt.Errorf("%w: %w", ErrViolation, err)
		}
	}
	return nil
}

func call(o *Op) *nbdclient.Call {
	c := &nbdclient.Call{Off: o.Off, Len: o.Len, Data: o.Data}
	switch o.Kind {
	case Write:
		c.Command = proto.CmdWrite
	case WriteFUA:
		c.Command, c.Flags = proto.CmdWrite, proto.CmdFlagFUA
	case Trim:
		c.Command = proto.CmdTrim
	case Zero:
		c.Command = proto.CmdWriteZeroes
	case Read:
		c.Command = proto.CmdRead
	case Flush:
		c.Command = proto.CmdFlush
	}
	return c
}

// classifyError wraps err in ErrViolation unless it only means that the connection has ended.
func classifyError(err error) error {
	if n := nbdclient.Errno(err); n != 0 && n != proto.ESHUTDOWN {
		return fmt.Errorf("%w: %w", ErrViolation, err)
	}
	return err
}
