package wire

// Roster is the part of a volume's record that each in-sync replica stores, so that the record can be rebuilt from the
// replicas (rule I11). The zero value means that the replica has never received one.
type Roster struct {
	// Generation is the generation in which the attachment started or the in-sync set last changed.
	Generation uint64
	// Newest and Mask list the volume's replicas: bit i of Mask stands for the ID Newest-i.
	Newest uint32
	Mask   uint64
	// RollbackTo is the snapshot of the rollback in progress, or 0.
	RollbackTo uint32
}

// Add lists a replica. IDs that are 64 or more below the highest one are dropped.
func (r *Roster) Add(id uint32) {
	if id > r.Newest {
		r.Newest, r.Mask = id, r.Mask<<(id-r.Newest)
	}
	r.Mask |= 1 << (r.Newest - id)
}

// IDs returns the listed replicas, highest first.
func (r Roster) IDs() (ids []uint32) {
	for id, mask := r.Newest, r.Mask; id != 0 && mask != 0; id, mask = id-1, mask>>1 {
		if mask&1 != 0 {
			ids = append(ids, id)
		}
	}
	return ids
}

// Message returns the request to store the roster. It is a Flush with arguments, because earlier versions ignore those
// but would reject a new verb.
func (r Roster) Message() Message {
	return Message{Verb: Flush, Generation: r.Generation, Off: int64(r.Newest), Base: r.Mask, Snapshot: r.RollbackTo}
}

// Roster returns the roster that the message asks to store, if it does.
func (m *Message) Roster() (_ Roster, ok bool) {
	r := Roster{Generation: m.Generation, Newest: uint32(m.Off), Mask: m.Base, RollbackTo: m.Snapshot}
	return r, m.Verb == Flush && r.Mask != 0
}
