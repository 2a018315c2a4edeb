package controller

import (
	"slices"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// A cluster shutdown suspends placement, failover and drains. When it ends, it releases machines by
// priority.
func TestClusterShutdownSuspendsPlacement(t *testing.T) {
	for _, tt := range []struct {
		name     string
		shutdown *argonv1.ClusterShutdown
		want     []string
	}{
		{"none", nil, []string{"drained", "lost", "new"}},
		{"stopping a lower priority", &argonv1.ClusterShutdown{Phase: record.ShutdownStopping, Priority: argonv1.Priority_PRIORITY_LOW}, nil},
		{"stopped", &argonv1.ClusterShutdown{Phase: record.ShutdownStopped, Priority: argonv1.Priority_PRIORITY_HIGHEST}, nil},
		{"starting a higher priority", &argonv1.ClusterShutdown{Phase: record.ShutdownStarting}, nil},
		{"starting this priority", &argonv1.ClusterShutdown{Phase: record.ShutdownStarting, Priority: argonv1.Priority_PRIORITY_LOW}, []string{"lost", "new"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture("a", "b", "c").drain("a", &argonv1.Drain{Leaving: true}).dead("b")
			f.Cluster = &argonv1.Cluster{Shutdown: tt.shutdown}
			f.machine("drained", "a", wantsRun, isRunning)
			f.machine("lost", "b", wantsRun, isRunning)
			f.machine("new", "", wantsRun, isPending)
			var moved []string
			for _, a := range f.plan(0) {
				for _, r := range a.Put {
					if m, ok := r.(*catalogv1.Machine); ok && (m.GetAssignment().GetServerId() == "c" || m.GetAssignment().GetMigration() != nil) {
						moved = append(moved, m.GetMeta().GetName())
					}
				}
			}
			if !slices.Equal(moved, tt.want) {
				t.Errorf("placed or moved %v, want %v", moved, tt.want)
			}
		})
	}
}
