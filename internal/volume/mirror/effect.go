package mirror

import (
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Effect is one action that Core asks its caller (Attachment or the simulation) to perform. Exactly
// one group of fields is set.
type Effect struct {
	// Send asks the caller to send the Message field to the replica identified by the Peer and
	// Session fields. The caller must pass the response to Core.Reply with the same ID.
	Send    bool
	Peer    uint32
	Session uint64
	ID      uint64
	wire.Message

	// Dial asks the caller to keep trying to connect to the replica Peer, and then to call
	// Core.PeerUp. Hangup asks it to end the session with Peer, call Core.PeerDown and dial again.
	// Drop asks it to end the session without redialing. Clean, together with Drop, marks the
	// session as cleanly closed.
	Dial, Hangup, Drop, Clean bool

	// Complete asks the caller to finish this client request, with Err as its result (nil for
	// success).
	Complete *volume.Request
	Err      error

	// Propose asks the caller to apply a change to the volume's record, and then to call
	// Core.Committed or Core.Deposed. The caller must get the change from Core.SendProposal, because
	// the Core can still amend it.
	Propose *Proposal

	// Meet asks the caller to wait for the other volumes of a group snapshot, and to call Core.Met
	// once all have arrived or the wait has failed.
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
