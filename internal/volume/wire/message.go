package wire

import (
	"errors"
	"fmt"
	"strings"

	"github.com/argon-cluster/argon/internal/volume"
)

// Verb is what a message asks of a replica.
type Verb uint8

// The verbs, with their numbers in a frame. Those that read ask for what a snapshot
// has where the message names one.
const (
	// Hello begins a session.
	Hello Verb = iota + 1
	Read
	// ReadVerified reads whole regions, and fails if one differs from its recorded
	// checksum.
	ReadVerified
	Write
	// WriteThin writes, and makes holes of pages that are zeros.
	WriteThin
	Zero
	Trim
	// Revert makes the range what it is in the snapshot.
	Revert
	Flush
	// Changed asks which parts of a range were written since a generation, or, since
	// 0, may hold anything but zeros: a bit for each Grain, the lowest first.
	Changed
	// Sums asks for a Sum of each Grain of a range. Those of an earlier generation are
	// recorded.
	Sums
	// Repair makes a range of the snapshot what it once was.
	Repair
	// Prepare makes the files that the next Snapshot needs, so that it takes no time.
	Prepare
	// Snapshot makes what the replica has now the snapshot's content.
	Snapshot
	// Resize lets the replica grow to Len.
	Resize
	// BeginSync marks the replica as not to be trusted, and lets it grow to Len. What
	// can differ was written in generation Base or later; a replica that cannot tell,
	// and one without a base, is emptied.
	BeginSync
	// EndSync flushes it and marks it good.
	EndSync
	// Ping is answered at once, whatever the disk does.
	Ping
	// Close ends the session clean: everything was flushed.
	Close

	lastVerb = Close
)

// Reads reports whether the answer fills Data.
func (v Verb) Reads() bool { return v == Read || v == ReadVerified || v == Changed || v == Sums }

// Carries reports whether Data goes with the message.
func (v Verb) Carries() bool { return v == Write || v == WriteThin || v == Repair }

// Changes reports whether the message changes what the volume holds.
func (v Verb) Changes() bool {
	return v == Write || v == WriteThin || v == Zero || v == Trim || v == Revert
}

// Message is what a holder asks of a replica, on its own server or another.
type Message struct {
	Verb Verb
	// FUA: this change survives a power cut once it is answered.
	FUA bool
	// Snapshot is whose content is meant; 0: the volume's.
	Snapshot uint32
	// Off and Len are the range, in bytes. BeginSync, Resize: Len is the volume's size.
	Off, Len int64
	// Data is written from, or read into.
	Data []byte
	// Generation of a change or a snapshot. Changed: since which. Base: see BeginSync.
	Generation, Base uint64
}

// Health is what a replica says of its own copy, with its numbers on disk and in a
// frame.
type Health uint8

// A replica's own word about its copy.
const (
	Good Health = iota + 1
	// Syncing: a copy to it was begun and not ended.
	Syncing
	// Failed: a write or an fsync failed (rule I8).
	Failed
)

// Info is what a replica answers to Hello and BeginSync.
type Info struct {
	Incarnation uint64
	Health      Health
	// Emptied: BeginSync found nothing that could be kept.
	Emptied bool
}

// ErrSessionOver says that the session ended, by a broken connection or by a newer
// session, before the replica answered.
var ErrSessionOver = errors.New("the session with the replica is over")

// SealedError refuses a holder: the replica has seen a higher epoch (I4).
type SealedError struct{ Epoch uint64 }

func (e *SealedError) Error() string { return fmt.Sprintf("sealed in epoch %d", e.Epoch) }

// Status is how a message ended.
type Status uint16

// The statuses, with their numbers in a frame.
const (
	OK Status = iota
	// NoSpace: there is no room; nothing else is wrong.
	NoSpace
	// Broken: the disk failed.
	Broken
	// Fenced: the session is over.
	Fenced
	// Sealed: a higher epoch was seen.
	Sealed
	// NotFound: there is no such replica here.
	NotFound
	// Refused: the message makes no sense.
	Refused
	// NoSnapshot: there is no such snapshot here.
	NoSnapshot
	// Damaged: what was asked for is not what was once written there.
	Damaged

	lastStatus = Damaged
)

// meanings has the error that stands for a status, on both sides; nil where there is
// none.
var meanings = [lastStatus + 1]error{
	NoSpace: volume.ErrNoSpace, Fenced: ErrSessionOver, NoSnapshot: volume.ErrNoSnapshot, Damaged: volume.ErrDamaged,
}

// StatusOf is how a message ended that a replica answered with err. What is not known
// here is the disk's.
func StatusOf(err error) Status {
	if err == nil {
		return OK
	}
	if sealed := (*SealedError)(nil); errors.As(err, &sealed) {
		return Sealed
	}
	for s, meaning := range meanings {
		if meaning != nil && errors.Is(err, meaning) {
			return Status(s)
		}
	}
	return Broken
}

// maxErrorText bounds the text of a replica's error, in bytes.
const maxErrorText = 1024

// Err is what an answer means that is not OK. The primary stores the payload in the volume's record,
// so it is truncated and made valid UTF-8: a record that cannot be stored would stall all writes.
func (h Header) Err(payload []byte) error {
	text := strings.ToValidUTF8(string(payload[:min(len(payload), maxErrorText)]), "?")
	switch meaning := meanings[h.Status]; {
	case h.Status == Sealed:
		return &SealedError{Epoch: h.Generation}
	case meaning != nil:
		return fmt.Errorf("%s: %w", text, meaning)
	}
	return errors.New(text)
}
