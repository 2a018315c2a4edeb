// Package commit is the protocol between the primary and the standby of a fault-tolerant machine, as two state machines
// without I/O, clocks or goroutines. It follows Remus (Cully et al., NSDI 2008), except for the disks (docs/decisions/0130).
//
// The primary sends one ordered stream of messages, and the standby acknowledges how many it has received. A checkpoint
// consists of the memory and the device state that have changed, and ends with a Commit. The guest is paused from before its
// disks are drained and flushed until that Commit has been queued.
//
// The guest writes to its volumes as usual, so they are always crash-consistent. The standby receives the data that each write
// replaces, and undoes the writes that follow its last checkpoint when it takes over.
//
// Together, the rules (see Rule) keep invariant F4: the world never sees the effect of a state that a takeover could lose.
// sim_test.go checks that, and that no rule is redundant.
//
// Connections, the guest and the volumes belong to the parent package.
package commit

// Rule is one rule of the protocol. Only the simulation breaks a rule.
type Rule uint8

// These are the rules of the primary.
const (
	// HoldPackets says that a packet leaves only after the standby has acknowledged a later checkpoint.
	HoldPackets Rule = iota + 1
	// HoldWrites says that a write reaches its volume only after the standby has acknowledged the data that it replaces.
	HoldWrites
	// AwaitComplete says that the catalog calls a standby valid only after it has acknowledged a complete checkpoint.
	AwaitComplete
	// AwaitRemoval says that the primary continues alone only after the catalog has ceased to name the standby.
	AwaitRemoval
	// StayOwner says that a takeover, which also ends the standby's role, does not count as such a removal.
	StayOwner
)

// These are the rules of the standby.
const (
	// ApplyWhole says that a checkpoint changes nothing until its Commit has arrived.
	ApplyWhole Rule = iota + StayOwner + 1
	// StopAcknowledging says that a standby acknowledges nothing once it has begun to take over.
	StopAcknowledging
	// UndoInReverse says that a takeover undoes the writes after the last checkpoint, the latest first.
	UndoInReverse
	// KeepBarriers says that a takeover flushes wherever the guest has, so that a power failure during the takeover leaves a
	// state through which the volumes could have passed.
	KeepBarriers
)

// Kind is the type of a message.
type Kind uint8

// These are the types of messages.
const (
	// Memory and Devices carry a part of the guest's memory, and of the state of its devices.
	Memory Kind = iota + 1
	Devices
	// Undo carries the part of a disk that a write is about to replace.
	Undo
	// Barrier says that writes have become durable, and precedes the guest's knowledge of that.
	Barrier
	// Commit ends a checkpoint. Its Off is the size of the device state.
	Commit
)

// MaxLen is the largest Message.Len.
const MaxLen = 1 << 20

// Message is a message from the primary.
type Message struct {
	Kind Kind
	// Complete is set in a Commit if the checkpoints so far have covered all of the memory.
	Complete bool
	// Disk is the index of an Undo's disk.
	Disk uint8
	// Off and Len are in bytes. Data has the length Len, or is nil for zeros.
	Off, Len int64
	Data     []byte
}

// Cost returns the number of bytes that a message occupies in a buffer.
func (m Message) Cost() int64 {
	const overhead = 128
	return overhead + int64(len(m.Data))
}
