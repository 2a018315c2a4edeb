package apiview

import (
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// CloneBlocker tells of a replica that has to leave and never will by itself; empty: there is none.
func CloneBlocker(st *catalog.State, v *argonv1.Volume) string {
	for _, r := range v.GetReplicas() {
		if clones := placement.HeldBy(st, v, r); len(clones) > 0 {
			return fmt.Sprintf("replica %d can't leave disk %s of server %s, as %s based on it there: move those first with `argon volume set`, or `argon volume flatten` them",
				r.GetId(), record.DiskOf(r), ops.ServerName(st, r.GetServerId()), DescribeClones(clones))
		}
	}
	return ""
}

// placeAdvice tells of a replica that is still where it may not stay; empty: none is.
func placeAdvice(st *catalog.State, v *argonv1.Volume) string {
	if why := CloneBlocker(st, v); why != "" {
		return why
	}
	for _, r := range record.InSyncSet(v) {
		if record.Misplaced(st.Servers.Get(r.GetServerId()), v, r) {
			return leavesWhen(st, r)
		}
	}
	return ""
}

func leavesWhen(st *catalog.State, r *argonv1.Replica) string {
	return fmt.Sprintf("replica %d leaves disk %s of server %s as soon as another is made where it may lie", r.GetId(), record.DiskOf(r), ops.ServerName(st, r.GetServerId()))
}

// placeWarnings tell of data on a server without its labels, and of a move that waits for an operator. Any other
// move is no cause for alarm.
func placeWarnings(st *catalog.State, v *argonv1.Volume) []string {
	why := CloneBlocker(st, v)
	for _, r := range v.GetReplicas() {
		if s := st.Servers.Get(r.GetServerId()); why == "" && s != nil && !record.BeingRemoved(r) && !record.MayHold(s, v.GetStorage()) {
			why = leavesWhen(st, r)
		}
	}
	if why == "" {
		return nil
	}
	return []string{fmt.Sprintf("volume %s lies where it may not: %s", v.GetMeta().GetName(), why)}
}

// DescribeClones names volumes, as the beginning of a sentence.
func DescribeClones(clones []*argonv1.Volume) string {
	if len(clones) == 1 {
		return ops.SummarizeNames("volume", ops.NamesOf(clones)) + " is"
	}
	return ops.SummarizeNames("volume", ops.NamesOf(clones)) + " are"
}
