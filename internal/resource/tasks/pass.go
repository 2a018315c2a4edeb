package tasks

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	// maxHistory is the number of finished tasks that the catalog keeps.
	maxHistory = 1000
	// ProgressInterval is the minimum time between two writes of a task's progress.
	ProgressInterval = 2 * time.Second
	// maxProgressWrites keeps a bulk operation from flooding etcd with progress in one interval.
	maxProgressWrites = 64
)

// Pass holds the writes that bring the task records up to date.
type Pass struct {
	Ended, Progressed, Expired []*argonv1.Task
	// Active is set if any task is running.
	Active bool
}

// PlanPass derives the state of the running tasks from the catalog. It performs no I/O.
func PlanPass(guard *quarantine.Guard, st *catalog.State, now time.Time) (p Pass) {
	if st == nil || st.ScopeServerID != "" {
		return p
	}
	var finished []*argonv1.Task
	for t := range st.Tasks.Values() {
		if t.GetState() != running {
			finished = append(finished, t)
			continue
		}
		p.Active = true
		next := t
		guard.Do(st, catalog.Ref{Kind: catalog.KindTask, ID: t.GetMeta().GetId()}, func() {
			next = advance(st, t)
			if expire := operations[t.GetProcedure()].expire; expire != nil && next.GetState() == running {
				expire(st, next, now)
			}
		})
		if next.GetState() != running {
			next.Ended = timestamppb.New(now)
			p.Ended = append(p.Ended, next)
		} else if len(p.Progressed) < maxProgressWrites && !proto.Equal(next, t) {
			p.Progressed = append(p.Progressed, next)
		}
	}
	p.Expired = expired(finished)
	return p
}

// expired selects the finished tasks that exceed maxHistory. It always takes the oldest task of the
// owner that has the most, so a busy project evicts its own history first.
func expired(finished []*argonv1.Task) []*argonv1.Task {
	if len(finished) <= maxHistory {
		return nil
	}
	slices.SortStableFunc(finished, func(a, b *argonv1.Task) int { return b.GetEnded().AsTime().Compare(a.GetEnded().AsTime()) })
	counts, rank := map[string]int{}, map[*argonv1.Task]int{}
	for _, t := range finished {
		counts[ownerOf(t)]++
		rank[t] = counts[ownerOf(t)]
	}
	slices.SortStableFunc(finished, func(a, b *argonv1.Task) int { return cmp.Compare(rank[a], rank[b]) })
	return finished[maxHistory:]
}

// ownerOf returns the name of a task's project, or "" for a task that acts on the cluster.
func ownerOf(t *argonv1.Task) string {
	if !t.GetInProject() {
		return ""
	}
	return record.ProjectName(t.GetMeta().GetProject())
}
