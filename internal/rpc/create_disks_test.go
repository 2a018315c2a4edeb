package rpc

import (
	"fmt"
	"slices"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestCreateDisksIsAtomic(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: "root", SizeBytes: resource.MiB})
	w.must(err)
	_, err = call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "db", Spec: &argonv1.MachineSpec{VolumeIds: []string{"root"}}, Stopped: true})
	w.must(err)
	logs := &argonv1.NewDisk{Name: "logs", SizeBytes: 8 * resource.MiB}
	var full []*argonv1.NewDisk // one too many, with the boot disk
	for i := range hardware.MaxDisks(nil) {
		full = append(full, &argonv1.NewDisk{Name: fmt.Sprint("d", i), SizeBytes: resource.MiB})
	}
	for name, req := range map[string]*argonv1.SetMachineRequest{
		"unknown machine":     {Name: "nope", CreateDisks: []*argonv1.NewDisk{logs}},
		"later step fails":    {Name: "db", CreateDisks: []*argonv1.NewDisk{logs}, NewName: "No!"},
		"duplicate name":      {Name: "db", CreateDisks: []*argonv1.NewDisk{logs, logs}},
		"existing volume":     {Name: "db", CreateDisks: []*argonv1.NewDisk{logs, {Name: "root", SizeBytes: resource.MiB}}},
		"invalid volume name": {Name: "db", CreateDisks: []*argonv1.NewDisk{{Name: "No!", SizeBytes: resource.MiB}}},
		"too many disks":      {Name: "db", CreateDisks: full},
	} {
		_, err := call(t, w.machines.SetMachine, req)
		w.must(w.view.Sync(t.Context()))
		if n := w.view.State().Volumes.Len(); err == nil || n != 1 {
			t.Fatalf("%s: error %v and %d volumes, want an error and 1 volume", name, err, n)
		}
	}
	res, err := call(t, w.machines.SetMachine, &argonv1.SetMachineRequest{Name: "db", CreateDisks: []*argonv1.NewDisk{logs}})
	w.must(err)
	if got := res.GetMachine().GetVolumeNames(); !slices.Equal(got, []string{"root", "logs"}) {
		t.Errorf("disks = %q", got)
	}
	if v, _ := resource.ByName(&w.view.State().Volumes, "logs"); v.GetSizeBytes() != 8*resource.MiB || v.GetOwnerMachineId() != "" || record.Trusted(v) {
		t.Errorf("volume = %v, want 8 MiB, no owner, untrusted", v)
	}
}
