package nbd

import (
	"encoding/binary"

	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// Extents is implemented by a device that knows which ranges are unallocated. It lets clients that
// copy a volume skip its holes (NBD_CMD_BLOCK_STATUS).
type Extents interface {
	// Extents reports the allocation of a range, starting at off. It calls found for consecutive
	// extents until found returns false or the device knows no more extents. n is the extent's
	// length in bytes, a multiple of volume.SectorSize. The last extent may extend past the range
	// but not past the device. hole means that the extent uses no space in the store, and zero
	// means that it reads as zeros. It is always correct to report both as false.
	//
	// An extent reported as zero must have read as zeros at some instant during the call, taking
	// all previously acknowledged writes into account. Extents is called concurrently and must not
	// wait for the network, because the connection reads no further requests in the meantime.
	Extents(off, length int64, found func(n int64, hole, zero bool) (more bool)) error
}

const (
	// allocationID is the wire ID of the base:allocation context.
	allocationID uint32 = 1
	// maxExtents is the maximum number of extents in one reply.
	maxExtents = 500
	// maxExtentLen is the maximum length of an extent in bytes. It fits in 32 bits and is a
	// multiple of 4096.
	maxExtentLen = 1<<32 - 4096
)

// statusReply builds the payload of a block status chunk.
type statusReply struct {
	b    []byte
	left int64 // bytes of the requested range not yet covered
	one  bool  // NBD_CMD_FLAG_REQ_ONE
	n    int

	last      int64  // length of the last extent, which is already in b
	lastFlags uint32 // flags of the last extent
}

func newStatusReply(b []byte, length int64, one bool) *statusReply {
	return &statusReply{b: binary.BigEndian.AppendUint32(b, allocationID), left: length, one: one}
}

// add appends an extent and reports whether another may follow. The last extent may extend past the
// requested range, unless the client set REQ_ONE.
func (a *statusReply) add(n int64, hole, zero bool) bool {
	var flags uint32
	if hole {
		flags |= proto.StateHole
	}
	if zero {
		flags |= proto.StateZero
	}
	switch {
	case a.n > 0 && flags == a.lastFlags: // Merge with the previous extent.
		n += a.last
		a.b = a.b[:len(a.b)-8]
		a.left += a.last
		a.n--
	case a.n > 0 && a.one:
		return false
	}
	cut := min(n, maxExtentLen)
	if a.one {
		cut = min(cut, a.left)
	}
	a.b = binary.BigEndian.AppendUint32(a.b, uint32(cut))
	a.b = binary.BigEndian.AppendUint32(a.b, flags)
	a.last, a.lastFlags = cut, flags
	a.left -= cut
	a.n++
	return cut == n && a.left > 0 && a.n < maxExtents
}

// payload returns the complete payload. If the device reported no extents, the range is described
// as unknown.
func (a *statusReply) payload() []byte {
	if a.n == 0 {
		a.add(a.left, false, false)
	}
	return a.b
}

// status writes the reply to a block status request into the request's buffer.
func (c *conn) status(r *request, h proto.Request) error {
	a := newStatusReply((*r.buf)[:0], int64(h.Len), h.Flags&proto.CmdFlagReqOne != 0)
	if err := c.device.(Extents).Extents(int64(h.Off), int64(h.Len), a.add); err != nil {
		return err
	}
	r.dev.Data = a.payload()
	return nil
}
