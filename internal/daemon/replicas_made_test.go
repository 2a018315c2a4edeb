package daemon

import (
	"log/slog"
	"os"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog/record"
	hostdisks "github.com/argon-cluster/argon/internal/volume/disks"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// A replica that is made in the place of another one has another incarnation, so that
// they can be told apart should the old disk come back. Only a holder that finds the
// volume unclean looks at it, so far.
func TestReplicasMadeAnewDiffer(t *testing.T) {
	s := &server{paths: paths{dir: t.TempDir()}}
	s.Log = slog.New(slog.DiscardHandler)
	must(t, os.Mkdir(s.paths.volumes(), 0o700))
	var err error
	s.disks, err = hostdisks.OpenDisks(t.Context(), s.paths.volumes(), s.Log)
	must(t, err)
	seen := map[uint64]bool{}
	for range 3 {
		disks, err := s.openDisks(t.Context(), "c", nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		made, err := disks.replicas.Create(replica.CreateSpec{Disk: record.MainDisk, VolumeID: "v", ReplicaID: 1, Size: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		if made.Incarnation == 0 || seen[made.Incarnation] {
			t.Errorf("incarnation %d was another's, or is none", made.Incarnation)
		}
		seen[made.Incarnation] = true
		if err := disks.replicas.Close(); err != nil {
			t.Fatal(err)
		}
		if err := os.RemoveAll(s.paths.volumes()); err != nil {
			t.Fatal(err)
		}
	}
}
