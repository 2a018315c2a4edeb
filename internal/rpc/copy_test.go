package rpc

import (
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// A clone has its own disks, created from a snapshot of the source's disks. The snapshot is removed
// unless the clone is linked.
func TestCopyMachine(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "root"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	_, err = w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.MachineSpec{
			Stopped: true, VolumeIds: []string{"root"}, Cpus: 2, Ports: onePort(8080, 80),
		},
	})
	w.must(err)
	duplicate := func(name, as string, linked bool) (*argonv1.CopyMachineResponse, error) {
		return call(t, w.machines.CopyMachine, &argonv1.CopyMachineRequest{Name: name, Copy: as, Linked: linked, Stopped: true})
	}
	_, err = duplicate("web", "web", false)
	wantError(t, err, connect.CodeAlreadyExists, "already exists")
	w.must(w.store.Apps.Create(t.Context(), &catalogv1.App{Meta: &argonv1.Meta{Name: "shop"}, Spec: &argonv1.AppSpec{Instances: new(uint32(1))}}))
	_, err = duplicate("web", "shop-1", false)
	wantError(t, err, connect.CodeFailedPrecondition, "instance of app shop")
	_, err = duplicate("nope", "x", false)
	wantError(t, err, connect.CodeNotFound, "nope")
	_, err = duplicate("web", "root", false)
	wantError(t, err, connect.CodeAlreadyExists, "as a disk of machine web")
	snapshots := func() (removing, kept int) {
		st, err := w.env.CurrentState(t.Context())
		w.must(err)
		v, _ := resource.ByName(&st.Volumes, "root")
		for _, s := range v.GetSnapshots() {
			if s.GetRemoving() {
				removing++
			} else {
				kept++
			}
		}
		return removing, kept
	}
	if removing, kept := snapshots(); removing+kept > 0 {
		t.Errorf("failed clone left %d snapshots", removing+kept)
	}
	for _, linked := range []bool{false, true} {
		name := map[bool]string{false: "whole", true: "linked"}[linked]
		res, err := duplicate("web", name, linked)
		w.must(err)
		m := res.GetMachine()
		if m.GetSpec().GetCpus() != 2 || len(m.GetSpec().GetPorts()) > 0 || strings.Join(res.GetMachine().GetStatus().GetVolumeNames(), " ") != name || len(res.GetNotes()) == 0 {
			t.Errorf("unexpected clone: %v", res)
		}
		st, err := w.env.CurrentState(t.Context())
		w.must(err)
		v, _ := resource.ByName(&st.Volumes, name)
		if v.GetOwnerMachineId() != m.GetMeta().GetId() || v.GetBase().GetVolumeId() == "" || v.GetBase().GetFlattening() == linked {
			t.Errorf("unexpected clone disk: %v", v)
		}
	}
	if removing, kept := snapshots(); removing != 1 || kept != 1 {
		t.Errorf("%d snapshots being removed and %d kept, want one of each", removing, kept)
	}
}

func TestCloneAndRenameVolume(t *testing.T) {
	w := withVolume(t, "db")
	for name, linked := range map[string]bool{"full": false, "linked": true} {
		res, err := call(t, w.volumes.CloneVolume, &argonv1.CloneVolumeRequest{Name: "db", Clone: name, Linked: linked})
		if base := res.GetVolume().GetStatus(); err != nil || base.GetBase() == "" || base.GetFlattening() == linked {
			t.Errorf("%s clone: %v, %v", name, res, err)
		}
	}
	_, err := call(t, w.volumes.CloneVolume, &argonv1.CloneVolumeRequest{Name: "db", Clone: "full"})
	wantError(t, err, connect.CodeAlreadyExists, "already exists")
	_, err = client.Set[*argonv1.Volume](t.Context(), w.client, &client.Change{Name: "db", NewName: "full"})
	wantError(t, err, connect.CodeAlreadyExists, "already exists")
	res, err := client.Set[*argonv1.Volume](t.Context(), w.client, &client.Change{Name: "db", NewName: "old"})
	w.must(err)
	if s := res.GetResource().GetVolume().GetStatus().GetSnapshots(); len(s) != 2 || s[0].GetRemoving() == s[1].GetRemoving() {
		t.Errorf("want only the linked clone's snapshot to be kept: %v", s)
	}
	_, err = call(t, w.volumes.CloneVolume, &argonv1.CloneVolumeRequest{Name: "old", Clone: "db"})
	w.must(err)
}

// A disk that is being detached is not cloned.
func TestCopyWithoutDetached(t *testing.T) {
	w := newFixture(t)
	w.agents()
	for _, name := range []string{"root", "data"} {
		_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
		w.must(err)
	}
	_, err := w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"root", "data"}},
	})
	w.must(err)
	w.must(w.env.Update(t.Context(), func(st *catalog.State, txn *catalog.Txn) error {
		was, _ := resource.ByName(&st.Machines, "web")
		m := proto.CloneOf(was)
		m.Run.Detaching = m.GetSpec().GetVolumeIds()[1:]
		txn.PutUnchecked(m, was)
		return nil
	}))
	res, err := call(t, w.machines.CopyMachine, &argonv1.CopyMachineRequest{Name: "web", Copy: "twin", Stopped: true})
	w.must(err)
	if got := res.GetMachine().GetStatus().GetVolumeNames(); len(got) != 1 {
		t.Errorf("clone has disks %v, want one", got)
	}
}
