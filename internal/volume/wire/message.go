package wire

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
)

// Verb is the operation that a message requests of a replica.
type Verb uint8

// These are the operations that a message can request, with their wire values. If the message names
// a snapshot, read operations read from that snapshot.
const (
	// Hello starts a session.
	Hello Verb = iota + 1
	Read
	// Salvage is like Read, unless its argument is WithMarkers.
	Salvage
	Write
	// WriteThin writes data, but punches holes for all-zero pages.
	WriteThin
	Zero
	Trim
	// Revert restores a range to its contents in the snapshot.
	Revert
	// Flush makes all completed requests durable. With FUA, it also makes their checksums durable. See also
	// Roster.Message.
	Flush
	// Changed returns a bitmap of the parts of a range that were written since the message's
	// generation. For generation 0, it instead marks the parts that may contain non-zero data. Each
	// bit covers Grain bytes, lowest bit first.
	Changed
	// Sums verifies a range, and returns a Sum for each Grain bytes.
	Sums
	// Repair replaces the damaged sectors in a range, and no others. See also IfRecorded.
	Repair
	// Prepare creates the files that the next Snapshot needs, so that the snapshot is
	// instantaneous.
	Prepare
	// Snapshot saves the replica's current contents under the snapshot ID in the message.
	Snapshot
	// Resize grows the replica to Len.
	Resize
	// BeginSync starts a resync. It marks the replica as untrusted and grows the replica to
	// Message.Len bytes. Message.Base is the oldest generation in which the replica's writes can
	// differ from the primary's data. The replica erases its data if it cannot identify the regions
	// written since that generation, or if the message gives no base generation.
	BeginSync
	// EndSync flushes the replica and marks it Good.
	EndSync
	// Ping is answered immediately, regardless of the state of the disk.
	Ping
	// Close ends the session cleanly, with all data flushed.
	Close
	// Promise asks a replica to reject the seals of other servers for a time. It is sent outside of
	// any session; see PromiseMessage.
	Promise

	lastVerb = Promise
)

// WithMarkers is the Message.Base of a Salvage that returns the volume's Marker for each damaged sector instead of
// failing. Earlier versions send that verb without it, and would take markers for data.
const WithMarkers = 1

// IfRecorded is the Message.Base of a Repair whose data may be stale. The replica then uses only the pages that match its
// checksums.
const IfRecorded = 1

// Reads reports whether the response fills Data.
func (v Verb) Reads() bool { return v == Read || v == Salvage || v == Changed || v == Sums }

// Carries reports whether the request carries Data as its payload.
func (v Verb) Carries() bool { return v == Write || v == WriteThin || v == Repair || v == Promise }

// Changes reports whether the verb modifies the volume's contents.
func (v Verb) Changes() bool {
	return v == Write || v == WriteThin || v == Zero || v == Trim || v == Revert
}

// Message is a request from a primary to a local or remote replica.
type Message struct {
	Verb Verb
	// FUA requires the change to be durable before it is acknowledged.
	FUA bool
	// Snapshot is the ID of the snapshot to operate on, or 0 for the live volume.
	Snapshot uint32
	// Off and Len are the byte range. For BeginSync and Resize, Len is the volume's size.
	Off, Len int64
	// Data is the buffer to write from or read into.
	Data []byte
	// Generation is the generation of a write or snapshot. For the Changed verb, it is the oldest
	// generation to report. Base is used by the verbs BeginSync, Salvage and Repair, and is described there.
	Generation, Base uint64
}

// PromiseMessage returns a request for a promise of the duration d. The greeting identifies the
// replica and the epoch in which the sender has sealed it.
func PromiseMessage(g Greeting, d time.Duration) Message {
	data := g.Marshal()
	return Message{Verb: Promise, Data: data, Len: int64(len(data)), Base: uint64(d)}
}

// Health is a replica's self-reported state. Its values are stored on disk and sent in frames.
type Health uint8

// These are the health states that a replica reports.
const (
	Good Health = iota + 1
	// Syncing means that a resync to the replica has started but not finished.
	Syncing
	// Failed means that a write or an fsync failed (rule I8).
	Failed
)

// Info is a replica's response to Hello and BeginSync.
type Info struct {
	Incarnation uint64
	Health      Health
	// Emptied is true if BeginSync could not keep any existing data.
	Emptied bool
	// Promised is the remaining time of the replica's promise to the sealing server. It is set only
	// in the response to Hello, whose header carries it.
	Promised time.Duration
}

// ErrSessionOver indicates that the session ended before the replica responded, because the
// connection broke or a newer session replaced it.
var ErrSessionOver = errors.New("replica session has ended")

// SealedError rejects a primary because the replica has seen a higher epoch (I4).
type SealedError struct{ Epoch uint64 }

func (e *SealedError) Error() string { return fmt.Sprintf("replica is sealed in epoch %d", e.Epoch) }

// Status is the outcome of a request.
type Status uint16

// These are the statuses and their wire values.
const (
	OK Status = iota
	// NoSpace means that the disk is full but otherwise healthy.
	NoSpace
	// Broken means that the disk failed.
	Broken
	// Fenced means that the session has ended.
	Fenced
	// Sealed means that the replica has seen a higher epoch.
	Sealed
	// NotFound means that the server has no such replica.
	NotFound
	// Refused means that the request is invalid.
	Refused
	// NoSnapshot means that the replica has no such snapshot.
	NoSnapshot
	// Damaged means that the requested data differs from what was written.
	Damaged

	lastStatus = Damaged
)

// statusErrors maps each status to its sentinel error, in both directions. The entry is nil if
// there is none.
var statusErrors = [lastStatus + 1]error{
	NoSpace: volume.ErrNoSpace, Fenced: ErrSessionOver, NoSnapshot: volume.ErrNoSnapshot, Damaged: volume.ErrDamaged,
}

// StatusOf returns the status for a replica's error. Unknown errors are treated as disk failures.
func StatusOf(err error) Status {
	if err == nil {
		return OK
	}
	if sealed := (*SealedError)(nil); errors.As(err, &sealed) {
		return Sealed
	}
	for s, meaning := range statusErrors {
		if meaning != nil && errors.Is(err, meaning) {
			return Status(s)
		}
	}
	return Broken
}

// maxErrorText is the maximum length of a replica's error text in bytes.
const maxErrorText = 1024

// Err returns the error for a response whose status is not OK. The payload is the error text, which
// the primary stores in the volume's catalog record. Err truncates the text and makes it valid
// UTF-8. Otherwise the catalog might be unable to store the record, which would stall all writes to
// the volume.
func (h Header) Err(payload []byte) error {
	text := strings.ToValidUTF8(string(payload[:min(len(payload), maxErrorText)]), "?")
	switch meaning := statusErrors[h.Status]; {
	case h.Status == Sealed:
		return &SealedError{Epoch: h.Generation}
	case meaning != nil:
		return fmt.Errorf("%s: %w", text, meaning)
	}
	return errors.New(text)
}
