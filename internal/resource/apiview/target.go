package apiview

import (
	"time"

	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

const (
	// targetDelay is the time after a workload's start in which its failover target is expected to be still unready.
	targetDelay = 30 * time.Second
	maxNames    = 5
)

// TargetWarnings returns one warning for each failover target that is not ready.
func TargetWarnings(st *catalog.State, now time.Time) (w []Warning) {
	for _, s := range resource.SortByName(st.Servers.Values()) {
		alive, names := placement.Alive(st, s.GetMeta().GetId()), []string{}
		why := "is down"
		if alive {
			why = "is still preparing the images"
		}
		for _, m := range resource.SortByName(st.MachinesFailingOverTo(s.GetMeta().GetId())) {
			expected := isRecent(m, now) && m.GetFailoverTarget().GetError() == ""
			if !record.HasGuest(m) || record.Stays(m) || alive && (expected || st.IsPrepared(m)) {
				continue
			}
			if names = append(names, record.QualifiedName(m)); alive && m.GetFailoverTarget().GetError() != "" {
				why = "cannot prepare an image: " + m.GetFailoverTarget().GetError()
			}
		}
		if len(names) > 0 {
			w = append(w, About("target-unready", s, record.Hintf("a failover of %s would be slow: the target, server %s, %s",
				english.WordSeries(resource.Abbreviate(names, maxNames), "and"), s.GetMeta().GetName(), why)))
		}
	}
	return w
}

func isRecent(m *catalogv1.Machine, now time.Time) bool {
	return now.Sub(m.GetStatus().GetSince().AsTime()) < targetDelay
}
