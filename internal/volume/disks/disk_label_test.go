package disks

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// emptyFileSystem mounts a file system that is large enough to be a disk.
func emptyFileSystem(t *testing.T) string {
	t.Helper()
	root := mounted(t)
	if err := unix.Mount("none", root, "tmpfs", unix.MS_REMOUNT, "size=1g"); err != nil {
		t.Fatal(err)
	}
	return root
}

// startDisks opens the disks of a server as its daemon does.
func startDisks(t *testing.T, dir string, owner Owner, recorded ...*argonv1.Disk) *Disks {
	t.Helper()
	main := filepath.Join(dir, "volumes")
	if err := os.MkdirAll(main, 0o700); err != nil {
		t.Fatal(err)
	}
	d, err := OpenDisks(t.Context(), main, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	d.Claim(t.Context(), owner, recorded)
	return d
}

func addDisk(t *testing.T, d *Disks, root string, recorded ...*argonv1.Disk) *argonv1.AddDiskResponse {
	t.Helper()
	res, err := d.Add(t.Context(), root, "", recorded, func(*Disk) {})
	if err != nil {
		t.Fatal(err)
	}
	return res
}

// diskWithReplica adds a disk that holds one replica to a server. It returns the disk's root
// directory and the disk's catalog record.
func diskWithReplica(t *testing.T, dir string, owner Owner) (string, *argonv1.Disk) {
	t.Helper()
	root, d := emptyFileSystem(t), startDisks(t, dir, owner)
	addDisk(t, d, root)
	sb := layer.Superblock{Sequence: 1, ClusterID: owner.ClusterID, VolumeID: "V", ReplicaID: 2, RegionSize: layer.RegionSize, Size: 1 << 20, SealedEpoch: 7, Health: wire.Good}
	if err := layer.Create(layer.OS{}, filepath.Join(root, "volumes", "V", "2"), sb); err != nil {
		t.Fatal(err)
	}
	return root, d.All()[1].State()
}

func TestRecordedDiskIsFoundAfterRestore(t *testing.T) {
	owner := Owner{"C", "S"}
	root, recorded := diskWithReplica(t, t.TempDir(), owner)
	all := startDisks(t, t.TempDir(), owner, recorded).All()
	if len(all) != 2 || all[1].Name() != "d1" || all[1].Missing() || all[1].Path() != recorded.GetPath() {
		t.Fatalf("%d disks after the restore; the last is %v", len(all), all[len(all)-1].State())
	}

	// While the disk is disconnected, its name is reserved for it.
	d := startDisks(t, t.TempDir(), owner)
	if name := addDisk(t, d, emptyFileSystem(t), recorded).GetDisk(); name != "d2" {
		t.Errorf("new disk is named %s, want d2", name)
	}
	if name := addDisk(t, d, root, recorded).GetDisk(); name != "d1" {
		t.Errorf("reconnected disk is named %s, want d1", name)
	}
}

func TestDiskMovesToAnotherServer(t *testing.T) {
	oldDir, old := t.TempDir(), Owner{"C", "S"}
	root, recorded := diskWithReplica(t, oldDir, old)
	if _, err := startDisks(t, t.TempDir(), Owner{"other", "X"}).Inspect(t.Context(), root); err == nil || !strings.Contains(err.Error(), "another Argon cluster") {
		t.Errorf("in another cluster: %v", err)
	}

	d := startDisks(t, t.TempDir(), Owner{"C", "T"})
	found, err := d.Inspect(t.Context(), root)
	if r := found.GetReplicas(); err != nil || found.GetLabel().GetServerId() != "S" || found.GetFormats() || len(r) != 1 || r[0].GetSealedEpoch() != 7 {
		t.Fatalf("got %v, %v", found, err)
	}
	if added := addDisk(t, d, root); added.GetLabel().GetId() != recorded.GetId() || len(added.GetReplicas()) != 1 {
		t.Errorf("added %v", added)
	}
	if !startDisks(t, oldDir, old).All()[1].Missing() || len(startDisks(t, t.TempDir(), old, recorded).All()) != 1 {
		t.Error("the former server still uses the disk")
	}
}

func TestDiskWithoutLabelIsRecognised(t *testing.T) {
	root, recorded := diskWithReplica(t, t.TempDir(), Owner{"C", "S"})
	label := filepath.Join(root, labelPrefix+recorded.GetId())
	for _, c := range []struct {
		name   string
		change func() error
	}{
		{"an empty label", func() error { return os.Truncate(label, 0) }},
		{"no label, like a main disk", func() error { return os.Remove(label) }},
	} {
		if err := c.change(); err != nil {
			t.Fatal(err)
		}
		if found, err := startDisks(t, t.TempDir(), Owner{"C", "T"}).Inspect(t.Context(), root); err != nil || len(found.GetReplicas()) != 1 {
			t.Errorf("%s: %v, %v", c.name, found, err)
		}
	}
}
