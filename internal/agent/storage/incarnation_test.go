package storage

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/disks"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// A recreated replica gets a new incarnation, so that it can be distinguished from the old replica
// if the old disk returns. Currently a primary checks the incarnation only if the volume was not
// detached cleanly.
func TestRecreatedReplicaHasNewIncarnation(t *testing.T) {
	dir, log := filepath.Join(t.TempDir(), "volumes"), slog.New(slog.DiscardHandler)
	must(t, os.Mkdir(dir, 0o700))
	all, err := disks.OpenDisks(t.Context(), dir, log)
	must(t, err)
	seen := map[uint64]bool{}
	for range 3 {
		disks, err := OpenDisks(t.Context(), DiskOptions{Host: all, ClusterID: "c", Log: log})
		if err != nil {
			t.Fatal(err)
		}
		made, err := disks.replicas.Create(replica.CreateSpec{Disk: record.MainDisk, VolumeID: "v", ReplicaID: 1, Size: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		if made.Incarnation == 0 || seen[made.Incarnation] {
			t.Errorf("incarnation %d is zero or was reused", made.Incarnation)
		}
		seen[made.Incarnation] = true
		if err := disks.replicas.Close(); err != nil {
			t.Fatal(err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	}
}
