package mirror

import (
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Effect is one action that Core asks its caller (Attachment or the simulation) to perform. Exactly
// one group of fields is set.
type Effect struct {
	// Send sends Message to replica Peer in Session. The response must be passed to Core.Reply with
	// the same ID.
	Send    bool
	Peer    uint32
	Session uint64
	ID      uint64
	wire.Message

	// Dial keeps trying to connect to Peer and reports PeerUp. Hangup ends the session with Peer,
	// reports PeerDown and dials again. Drop ends the session without redialing; with Clean, it
	// marks the close as clean.
	Dial, Hangup, Drop, Clean bool

	// Complete completes the request with Err.
	Complete *volume.Request
	Err      error

	// Propose updates the record and then calls Committed or Deposed.
	Propose *Proposal

	// Meet waits at a group barrier and calls Met once all volumes have arrived or the wait has
	// failed.
	Meet *Rendezvous

	// Grown is the volume's new size in bytes, or 0 if it is unchanged.
	Grown int64

	// Note is an event for the operator.
	Note *volume.Note
}

// Rendezvous identifies the barrier at which the volumes of a group snapshot wait for each other.
type Rendezvous struct {
	Snapshot uint32
	Name     string
	Size     int // number of participants
}
