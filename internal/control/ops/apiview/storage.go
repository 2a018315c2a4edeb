package apiview

import (
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// CloneBlocker describes a replica that must move but cannot, because clones on the same disk are
// based on it. It returns "" if there is no such replica.
func CloneBlocker(st *catalog.State, v *argonv1.Volume) string {
	for _, r := range v.GetReplicas() {
		if clones := placement.HeldBy(st, v, r); len(clones) > 0 {
			return fmt.Sprintf("replica %d cannot leave disk %s of server %s because %s based on it there: move the clones first with `argon volume set`, or `argon volume flatten` them",
				r.GetId(), record.DiskOf(r), ops.ServerName(st, r.GetServerId()), DescribeClones(clones))
		}
	}
	return ""
}

// placeAdvice describes a replica that violates its volume's storage requirements, or returns "" if
// there is none.
func placeAdvice(st *catalog.State, v *argonv1.Volume) string {
	if why := CloneBlocker(st, v); why != "" {
		return why
	}
	for _, r := range record.InSyncSet(v) {
		if record.Misplaced(st.Servers.Get(r.GetServerId()), v, r) {
			return describePendingMove(st, r)
		}
	}
	return ""
}

func describePendingMove(st *catalog.State, r *argonv1.Replica) string {
	return fmt.Sprintf("replica %d will leave disk %s of server %s once a replacement is created in a permitted location", r.GetId(), record.DiskOf(r), ops.ServerName(st, r.GetServerId()))
}

// placeWarnings warns about a replica on a server that lacks the required labels, and about a
// replica that cannot move until the operator moves or flattens its clones. Other pending moves
// need no warning.
func placeWarnings(st *catalog.State, v *argonv1.Volume) []string {
	why := CloneBlocker(st, v)
	for _, r := range v.GetReplicas() {
		if s := st.Servers.Get(r.GetServerId()); why == "" && s != nil && !record.BeingRemoved(r) && !record.MayHold(s, v.GetStorage()) {
			why = describePendingMove(st, r)
		}
	}
	if why == "" {
		return nil
	}
	return []string{fmt.Sprintf("volume %s is misplaced: %s", v.GetMeta().GetName(), why)}
}

// DescribeClones formats the names of the volumes followed by "is" or "are", for use at the start
// of a clause.
func DescribeClones(clones []*argonv1.Volume) string {
	if len(clones) == 1 {
		return ops.SummarizeNames("volume", ops.NamesOf(clones)) + " is"
	}
	return ops.SummarizeNames("volume", ops.NamesOf(clones)) + " are"
}
