package record

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestSpace(t *testing.T) {
	measured := []*argonv1.DiskUsage{{Name: "main", FreeBytes: 1, TotalBytes: 10}, {Name: "d1", FreeBytes: 2, TotalBytes: 20}}
	for name, c := range map[string]struct {
		disks []*argonv1.Disk
		free  uint64
	}{
		"no disks recorded":     {nil, 3},
		"both disks usable":     {[]*argonv1.Disk{{}, {Name: "d1"}}, 3},
		"main is being removed": {[]*argonv1.Disk{{Leaving: true}, {Name: "d1"}}, 2},
		"main is bad":           {[]*argonv1.Disk{{Problem: "I/O error"}, {Name: "d1"}}, 2},
		"no usable disk":        {[]*argonv1.Disk{{Leaving: true}, {Name: "d1", Leaving: true}}, 1},
	} {
		if free, total := Space(&argonv1.Server{Disks: c.disks, Roles: AllRoles()}, measured); free != c.free || total != 10*c.free {
			t.Errorf("%s: %d of %d are free", name, free, total)
		}
	}
}
