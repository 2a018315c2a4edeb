package resource

import (
	"cmp"
	"iter"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// ByName looks up a record by name and reports whether it exists.
func ByName[R comparable](records *catalog.Records[R], name string) (R, bool) {
	var none R
	r := catalog.Named(records, name)
	return r, r != none
}

// SortedRecords returns the records of a kind in all projects, sorted by name.
func SortedRecords[R record.Named](records *catalog.Records[R]) []R {
	return SortByName(records.Values())
}

// SortByName returns the records sorted by name.
func SortByName[R record.Named](records iter.Seq[R]) []R {
	return slices.SortedFunc(records, func(a, b R) int { return cmp.Compare(a.GetMeta().GetName(), b.GetMeta().GetName()) })
}

func ServerName(st *catalog.State, id string) string {
	return cmp.Or(st.Servers.Get(id).GetMeta().GetName(), id)
}

// IsVolumeOn reports whether a server has a replica of a volume, or has it attached.
func IsVolumeOn(v *catalogv1.Volume, serverID string) bool {
	return v.GetAttachment().GetServerId() == serverID ||
		slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetServerId() == serverID })
}

// NamesOf returns the names of the records.
func NamesOf[R record.Named](records []R) []string {
	names := make([]string, len(records))
	for i, r := range records {
		names[i] = r.GetMeta().GetName()
	}
	return names
}

// IsConnected reports whether the volume is attached on a live server for direct access by an API
// client rather than by a machine.
func IsConnected(st *catalog.State, v *catalogv1.Volume) bool {
	a := v.GetAttachment()
	return a.GetConnected() && placement.Alive(st, a.GetServerId())
}
