package rpc

import (
	"fmt"
	"slices"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestCreateDisksIsAtomic(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "root"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	_, err = w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "db"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"root"}},
	})
	w.must(err)
	logs := &argonv1.NewDisk{Name: "logs", SizeBytes: 8 * resource.MiB}
	var full []*argonv1.NewDisk // one too many, with the boot disk
	for i := range hardware.MaxDisks(nil) {
		full = append(full, &argonv1.NewDisk{Name: fmt.Sprint("d", i), SizeBytes: resource.MiB})
	}
	for name, req := range map[string]*client.Change{
		"unknown machine": {
			Name: "nope", Spec: &argonv1.MachineSpec{NewDisks: []*argonv1.NewDisk{logs}},
		},
		"later step fails": {
			Name: "db", NewName: "No!", Spec: &argonv1.MachineSpec{NewDisks: []*argonv1.NewDisk{logs}},
		},
		"duplicate name": {
			Name: "db", Spec: &argonv1.MachineSpec{NewDisks: []*argonv1.NewDisk{logs, logs}},
		},
		"existing volume": {
			Name: "db",
			Spec: &argonv1.MachineSpec{
				NewDisks: []*argonv1.NewDisk{logs, {Name: "root", SizeBytes: resource.MiB}},
			},
		},
		"invalid volume name": {
			Name: "db",
			Spec: &argonv1.MachineSpec{NewDisks: []*argonv1.NewDisk{{Name: "No!", SizeBytes: resource.MiB}}},
		},
		"too many disks": {Name: "db", Spec: &argonv1.MachineSpec{NewDisks: full}},
	} {
		_, err := client.Set[*argonv1.Machine](t.Context(), w.client, req)
		w.must(w.view.Sync(t.Context()))
		if n := w.view.State().Volumes.Len(); err == nil || n != 1 {
			t.Fatalf("%s: error %v and %d volumes, want an error and 1 volume", name, err, n)
		}
	}
	res, err := client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{Name: "db", Spec: &argonv1.MachineSpec{NewDisks: []*argonv1.NewDisk{logs}}})
	w.must(err)
	if got := res.GetResource().GetMachine().GetStatus().GetVolumeNames(); !slices.Equal(got, []string{"root", "logs"}) {
		t.Errorf("disks = %q", got)
	}
	if v, _ := resource.ByName(&w.view.State().Volumes, "logs"); v.GetSizeBytes() != 8*resource.MiB || v.GetOwnerMachineId() != "" || record.Trusted(v) {
		t.Errorf("volume = %v, want 8 MiB, no owner, untrusted", v)
	}
}
