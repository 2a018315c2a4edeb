package nbd

import (
	"errors"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// session holds the options negotiated in the handshake.
type session struct {
	structured bool // structured replies
	allocation bool // the base:allocation context was selected
}

// allowedFlags returns the flags that are valid for a command. FUA is accepted on all commands,
// because some clients always set it.
func (s session) allowedFlags(cmd proto.Command) proto.CommandFlags {
	flags := proto.CmdFlagFUA
	switch cmd {
	case proto.CmdRead:
		if s.structured {
			flags |= proto.CmdFlagDF
		}
	case proto.CmdWriteZeroes:
		flags |= proto.CmdFlagNoHole | proto.CmdFlagFastZero
	case proto.CmdBlockStatus:
		flags |= proto.CmdFlagReqOne
	}
	return flags
}

// check validates a request against a device of the given size and returns 0 if it is valid. See
// the sections "Size constraints", "Request types" and "Error values" of the specification.
func (s session) check(h proto.Request, size int64) proto.Errno {
	if h.Flags&^s.allowedFlags(h.Command) != 0 {
		return proto.EINVAL
	}
	switch h.Command {
	case proto.CmdRead:
		if h.Len > volume.MaxRequest && s.structured {
			return proto.EOVERFLOW
		}
		if h.Len > volume.MaxRequest {
			return proto.EINVAL
		}
		return checkRange(h, size, proto.EINVAL)
	case proto.CmdWrite:
		if h.Len > volume.MaxRequest {
			return proto.EINVAL
		}
		return checkRange(h, size, proto.ENOSPC)
	case proto.CmdTrim:
		return checkRange(h, size, proto.EINVAL)
	case proto.CmdWriteZeroes:
		// Zeroing is fast because no data is sent to the replicas. With NO_HOLE the replicas must
		// allocate space, so fast zeroing is not possible.
		if h.Flags&proto.CmdFlagFastZero != 0 && h.Flags&proto.CmdFlagNoHole != 0 {
			return proto.ENOTSUP
		}
		return checkRange(h, size, proto.ENOSPC)
	case proto.CmdBlockStatus:
		if !s.allocation || h.Len == 0 {
			return proto.EINVAL
		}
		return checkRange(h, size, proto.EINVAL)
	case proto.CmdFlush:
		if h.Off != 0 || h.Len != 0 {
			return proto.EINVAL
		}
		return 0
	}
	return proto.EINVAL
}

// checkRange validates a request's range and alignment. If the range extends past the end of the
// device, it returns the error code passed as the last argument.
func checkRange(h proto.Request, size int64, beyond proto.Errno) proto.Errno {
	if h.Off > uint64(size) || uint64(h.Len) > uint64(size)-h.Off {
		return beyond
	}
	if h.Off%volume.SectorSize != 0 || h.Len%volume.SectorSize != 0 {
		return proto.EINVAL
	}
	return 0
}

// deviceOp returns the device operation for a command that has passed check.
func deviceOp(cmd proto.Command) volume.Op {
	switch cmd {
	case proto.CmdRead:
		return volume.OpRead
	case proto.CmdWrite:
		return volume.OpWrite
	case proto.CmdTrim:
		return volume.OpTrim
	case proto.CmdWriteZeroes:
		return volume.OpZero
	}
	return volume.OpFlush
}

// errnoOf maps a device error to an NBD error.
func errnoOf(err error) proto.Errno {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, volume.ErrNoSpace):
		return proto.ENOSPC
	case errors.Is(err, volume.ErrClosed):
		return proto.ESHUTDOWN
	case errors.Is(err, volume.ErrRange):
		return proto.EINVAL
	}
	return proto.EIO
}
