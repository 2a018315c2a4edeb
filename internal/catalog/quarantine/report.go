package quarantine

import (
	"cmp"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Reason returns the text that a quarantined record shows, or "" if the record is not quarantined.
func Reason(st *catalog.State, kind string, r record.Named) string {
	f := st.FaultOf(catalog.Ref{Kind: kind, ID: r.GetMeta().GetId()})
	if f == nil {
		return ""
	}
	return reason(f)
}

func reason(f *argonv1.Fault) string {
	switch {
	case f.GetKind() != catalog.KindProject:
	case f.GetFailures() < maxProjectStalls:
		return fmt.Sprintf("the cause of %d of the %d leader stalls that quarantine a project",
			f.GetFailures(), maxProjectStalls)
	default:
		return "quarantined, and its workloads do not fail over: its objects have repeatedly stalled the leader; " +
			"remove those objects, and then change any setting of the project to retry"
	}
	return "quarantined: " + f.GetError() + "; change or remove it to retry now, and please report this bug"
}

// Describe returns one line about a fault that names its subject.
func Describe(st *catalog.State, f *argonv1.Fault) string {
	if f.GetKind() == catalog.KindLoop {
		return fmt.Sprintf("the leader's %s loop failed: %s; please report this bug", f.GetId(), f.GetError())
	}
	meta := st.Meta(subjectOf(f))
	name := record.Qualify(meta.GetProject(), cmp.Or(meta.GetName(), f.GetId()))
	return fmt.Sprintf("%s %s is %s", f.GetKind(), name, reason(f))
}

func event(st *catalog.State, f *argonv1.Fault) *argonv1.Event {
	if meta := st.Meta(subjectOf(f)); meta != nil {
		return record.InternalErrorEvent(f.GetKind(), meta, reason(f))
	}
	cluster := &argonv1.Meta{Id: st.Cluster.GetId(), Name: st.Cluster.GetName()}
	return record.InternalErrorEvent(catalog.KindCluster, cluster, Describe(st, f))
}
