package catalog

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// KindLoop is the kind of a fault that belongs to one of the leader's loops, and not to a record.
const KindLoop = "loop"

// Meta returns the metadata of a record. It returns nil if the record does not exist or has none.
func (st *State) Meta(r Ref) *argonv1.Meta {
	if k := kindOf(r); k != nil {
		if named, ok := k.record(st, r.ID).(record.Named); ok {
			return named.GetMeta()
		}
	}
	return nil
}

// Intent returns a number that changes whenever a user changes a record or requests its removal,
// but not when the cluster updates the record. It is 0 for a record that does not exist.
func (st *State) Intent(r Ref) int64 {
	meta := st.Meta(r)
	intent := meta.GetLastChange().GetFromRevision() + 1
	switch {
	case meta == nil:
		return 0
	case beingRemoved(kindOf(r).record(st, r.ID)):
		return -intent
	}
	return intent
}

func beingRemoved(r Record) bool {
	switch r := r.(type) {
	case *catalogv1.App:
		return r.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED
	case *catalogv1.Machine:
		return r.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED
	case *catalogv1.Checkpoint:
		return r.GetState() == argonv1.CheckpointState_CHECKPOINT_STATE_REMOVING
	case interface{ GetRemoving() bool }:
		return r.GetRemoving()
	}
	return false
}

// FaultOf returns the fault for which a record is quarantined, or nil.
func (st *State) FaultOf(r Ref) *argonv1.Fault {
	for _, f := range st.Cluster.GetFaults() {
		if f.GetKind() == r.Kind && f.GetId() == r.ID && f.GetIntent() == st.Intent(r) {
			return f
		}
	}
	return nil
}
