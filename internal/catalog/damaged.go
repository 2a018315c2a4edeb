package catalog

import (
	"maps"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// A View keeps running when a record cannot be decoded. The View's state keeps the last readable
// version of the record at its old revision. Every write that is based on that version therefore
// fails with ErrConflict.
//
// Sometimes no readable version is known. For some kinds, a missing record would trigger a failover
// or a cleanup. For those kinds, the state holds a placeholder record instead.

// markDamaged records whether a catalog record is damaged. Several State values share the set of
// damaged records, so the set is copied on write.
func (st *State) markDamaged(r Ref, damaged bool) {
	if _, was := st.Damaged[r]; was == damaged {
		return
	}
	next := make(map[Ref]struct{}, len(st.Damaged)+1)
	maps.Copy(next, st.Damaged)
	if delete(next, r); damaged {
		next[r] = struct{}{}
	}
	st.Damaged = next
}

// addPlaceholder adds a placeholder for a damaged record that has no known readable version.
func (st *State) addPlaceholder(r Ref) {
	// No real record has revision 1, so any attempt to write the placeholder back fails with a
	// conflict.
	meta := &argonv1.Meta{Id: r.ID, Name: "damaged-" + strings.ToLower(r.ID), Revision: 1}
	kindOf(r).putPlaceholder(st, meta)
}

func serverPlaceholder(meta *argonv1.Meta) *argonv1.Server {
	return &argonv1.Server{Meta: meta, Roles: []argonv1.Role{record.RoleCompute, record.RoleStore}}
}

func machinePlaceholder(meta *argonv1.Meta) *catalogv1.Machine {
	m := &catalogv1.Machine{Meta: meta}
	machineParts(m)
	return m
}

// leasePlaceholder returns the substitute for a damaged lease record. The server still counts as
// alive, because only the existence of the lease key matters.
func leasePlaceholder(meta *argonv1.Meta) *argonv1.Lease {
	return &argonv1.Lease{ServerId: meta.GetId()}
}

// keepReadable copies the last decodable version of each damaged record from an earlier state,
// which may be nil.
func (st *State) keepReadable(earlier *State) {
	if earlier == nil || earlier.ScopeServerID != "" {
		return
	}
	for r := range st.Damaged {
		if k := kindOf(r); k != nil {
			k.copyRecord(st, earlier, r.ID)
		}
	}
}

// logDamaged logs the records that are damaged in the new state and were not damaged in the
// previous state. The previous state may be nil.
func (v *View) logDamaged(previous, next *State) {
	for r := range next.Damaged {
		if previous != nil {
			if _, known := previous.Damaged[r]; known {
				continue
			}
		}
		v.log.Error("skipping undecodable catalog record", "kind", r.Kind, "id", r.ID, "revision", next.Revision)
	}
}
