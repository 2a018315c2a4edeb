package agent

import (
	"errors"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// A failed online resize appears in the machine's status, and disappears when a retry succeeds.
func TestFailedGrowthIsReported(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	guest := w.hosts[w.waitRunning(0).GetAssignment().GetServerId()].guest()
	const size = 2 << 30
	reports := func(failure string) func(*catalog.State) bool {
		return func(st *catalog.State) bool {
			sizes := st.Machines.Get("m").GetStatus().GetDiskSizes()
			return len(sizes) == 1 && sizes[0].GetVolumeId() == "v" && sizes[0].GetSizeBytes() == size && sizes[0].GetError() == failure
		}
	}
	guest.FailGrowth(errors.New("permission denied"))
	if _, err := w.store.Volumes.Update(t.Context(), "v", func(v *catalogv1.Volume) error {
		v.SizeBytes = size
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	w.until("the status has the failure", reports("permission denied"))
	guest.FailGrowth(nil)
	w.until("the status has the new size", reports(""))
}
