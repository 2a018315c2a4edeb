package rbdimage

import (
	"context"
	"maps"
	"sync"
	"testing"
	"testing/synctest"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/pace"
	"github.com/argon-cluster/argon/internal/volume/ceph/rbd"
)

// stalledCeph counts the tasks that have started, by project, and finishes none.
type stalledCeph struct {
	mu      sync.Mutex
	started map[string]int
}

func (c *stalledCeph) Maintain(ctx context.Context, v *catalogv1.Volume, _ *argonv1.RbdImage) error {
	c.mu.Lock()
	c.started[v.GetMeta().GetProject()]++
	c.mu.Unlock()
	<-ctx.Done()
	return ctx.Err()
}

func TestTasksOfAProjectAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ceph := &stalledCeph{started: map[string]int{}}
		r := Reconciler{Images: ceph, Turns: &pace.Callers{}}
		start := func(project string, task rbd.Task) {
			go func() {
				_ = r.maintain(t.Context(), &catalogv1.Volume{Meta: &argonv1.Meta{Project: project}}, nil, task)
			}()
		}
		for range 2 * pace.Concurrency {
			start("busy", rbd.TaskFlatten)
		}
		synctest.Wait()
		start("busy", rbd.TaskCreate)
		start("quiet", rbd.TaskFlatten)
		synctest.Wait()
		if want := map[string]int{"busy": pace.Concurrency + 1, "quiet": 1}; !maps.Equal(ceph.started, want) {
			t.Errorf("started %v, want %v", ceph.started, want)
		}
	})
}
