// Package volume defines the interfaces of volume storage: the Store that an engine implements, and
// the block Device between the NBD server and an attachment.
//
// It also contains what the engines share: requests, ranges, errors and changes to a volume's record.
// Store implementations (mirror, local) and protocols (nbd, wire) are in subpackages.
package volume

import (
	"errors"
	"runtime"
)

// SectorSize is the size of a sector in bytes. Requests are aligned to sectors, and linearizability
// is guaranteed for each sector separately.
const SectorSize = 512

// MaxRequest is the largest read or write, in bytes. Zero and Trim may cover
// more, as they carry no data.
const MaxRequest = 32 << 20

// MaxSize is the largest volume size in bytes that the on-disk format and NBD clients handle well.
const MaxSize = 64 << 40

// ValidSize reports whether a volume or a snapshot can have the given size in bytes.
func ValidSize(bytes uint64) bool { return bytes > 0 && bytes <= MaxSize && bytes%SectorSize == 0 }

// QueueDepth returns how many of a volume's requests a replica issues to its disk concurrently. The
// number is high enough that all CPU cores can keep the disk's queue full.
func QueueDepth() int { return min(max(32, 16*runtime.GOMAXPROCS(0)), MaxInFlight) }

// MaxInFlight is the maximum number of concurrent client requests per volume.
const MaxInFlight = 256

// SmallRead is the largest read, in bytes, for which copying the data directly is faster than
// handing the read to another goroutine.
const SmallRead = 16 << 10

// Op is the type of a request.
type Op uint8

// The operations of a block device.
const (
	OpRead Op = iota + 1
	OpWrite
	// OpZero makes the range read as zeros; the store may free its space.
	OpZero
	// OpTrim discards the range's content. The range reads as zeros afterwards, so that all
	// replicas stay identical.
	OpTrim
	// OpFlush makes durable every request that completed before the flush was submitted.
	OpFlush
)

func (o Op) String() string {
	switch o {
	case OpRead:
		return "read"
	case OpWrite:
		return "write"
	case OpZero:
		return "zero"
	case OpTrim:
		return "trim"
	case OpFlush:
		return "flush"
	}
	return "unknown"
}

// Changes reports whether the operation modifies stored data.
func (o Op) Changes() bool { return o == OpWrite || o == OpZero || o == OpTrim }

// Request is one operation on a device. The caller must not touch the request or its Data between
// Submit and the call to Done. After that, the caller owns its buffer again only if Retained is not
// set.
type Request struct {
	Op Op
	// Off and Len are in bytes. They must be multiples of SectorSize and within the device. Both
	// are 0 for OpFlush.
	Off, Len int64
	// Data is the source of an OpWrite or the destination of an OpRead, and has Len bytes. It is
	// nil for other operations.
	Data []byte
	// Retained is set by the device if a hung disk may still access the caller's buffer after the
	// disk recovers. The caller must never reuse that buffer. For OpRead, the device then points
	// Data at a different buffer that holds the result.
	Retained bool
	// FUA (force unit access) makes this request durable before Done is called. It applies to
	// OpWrite, OpZero and OpTrim.
	FUA bool
	// Inline lets Submit do disk I/O on the caller's goroutine, which avoids waking another
	// goroutine. If the disk hangs, Submit then blocks until the disk recovers, even if Done has
	// been called in the meantime.
	Inline bool
	// Done is called exactly once, from any goroutine; it must not block and
	// must not call back into the device's Submit on the same stack.
	Done func(error)
}

// Device is a block device. It is safe for concurrent use.
type Device interface {
	// Size returns the device's size in bytes. The size may grow.
	Size() int64
	// Submit starts a request and returns without waiting for it. It blocks if the device's queue
	// is full (backpressure).
	Submit(*Request)
}

// Sentinel errors.
var (
	// ErrNoSpace indicates that a disk is full. No acknowledged data is lost.
	ErrNoSpace = errors.New("no space left")
	// ErrClosed indicates that the device was closed. The request may or may not have taken effect.
	ErrClosed = errors.New("device closed")
	// ErrRange indicates that a request is out of range or unaligned.
	ErrRange = errors.New("request out of range or unaligned")
	// ErrNoSnapshot indicates that a snapshot does not exist.
	ErrNoSnapshot = errors.New("no such snapshot")
	// ErrTooManySnapshots indicates that the snapshot limit has been reached.
	ErrTooManySnapshots = errors.New("too many snapshots")
	// ErrDamaged indicates that the data on disk differs from what was written.
	ErrDamaged = errors.New("data does not match its checksum")
)
