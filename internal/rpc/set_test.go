package rpc

import (
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
)

func TestSetMachineFields(t *testing.T) {
	w := newFixture(t)
	w.agents()
	for _, name := range []string{"root", "data"} {
		_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
		w.must(err)
	}
	_, err := w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"root"}, Ports: onePort(8080, 80)},
	})
	w.must(err)
	_, err = w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "other"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"data"}, Ports: onePort(9090, 80)},
	})
	w.must(err)
	set := func(req *client.Change) (*argonv1.Machine, error) {
		t.Helper()
		if req.Name == "" {
			req.Name = "web"
		}
		res, err := client.Set[*argonv1.Machine](t.Context(), w.client, req)
		return res.GetResource().GetMachine(), err
	}
	refused := func(req *client.Change, code connect.Code, substr string) {
		t.Helper()
		_, err := set(req)
		wantError(t, err, code, substr)
	}
	refused(&client.Change{Devices: &client.Devices{Publish: onePort(9090, 80)}}, connect.CodeFailedPrecondition, "published by machine other")
	refused(&client.Change{Devices: &client.Devices{Publish: onePort(8080, 81)}}, connect.CodeInvalidArgument, "published twice")
	refused(&client.Change{Devices: &client.Devices{Unpublish: []uint32{81}}}, connect.CodeFailedPrecondition, "is not published")
	refused(&client.Change{Devices: &client.Devices{Attach: []string{"data"}}}, connect.CodeFailedPrecondition, "[DETACH_VOLUME machine other data]")
	refused(&client.Change{Devices: &client.Devices{Attach: []string{"root"}}}, connect.CodeInvalidArgument, "is already attached")
	refused(&client.Change{Spec: &argonv1.MachineSpec{Detach: []string{"root"}}}, connect.CodeFailedPrecondition, "cannot detach the last disk")
	refused(&client.Change{Spec: &argonv1.MachineSpec{Detach: []string{"nope"}}}, connect.CodeFailedPrecondition, "is not attached")
	refused(&client.Change{Devices: &client.Devices{Boot: "data"}}, connect.CodeFailedPrecondition, "is not attached")
	refused(&client.Change{Fields: []string{"networks"}}, connect.CodeInvalidArgument, "network interfaces")
	refused(&client.Change{Spec: &argonv1.MachineSpec{Firmware: 9}}, connect.CodeInvalidArgument, "unknown Firmware value 9")
	for _, mask := range []*fieldmaskpb.FieldMask{nil, {Paths: []string{"cloud_init.user_data"}}} {
		refused(&client.Change{
			Fields: mask.GetPaths(),
			Spec:   &argonv1.MachineSpec{CloudInit: &argonv1.CloudInit{UserData: []byte("x")}},
		}, connect.CodeInvalidArgument, "applies only to a new machine")
	}
	refused(&client.Change{
		Spec: &argonv1.MachineSpec{StopTimeout: &durationpb.Duration{Seconds: 11, Nanos: -5}},
	}, connect.CodeInvalidArgument, "stopTimeout")
	fractional := &argonv1.MachineSpec{StopTimeout: &durationpb.Duration{Seconds: 11, Nanos: 5}}
	refused(&client.Change{Spec: fractional}, connect.CodeInvalidArgument, "whole seconds")
	refused(&client.Change{NewName: "other"}, connect.CodeAlreadyExists, "already exists")
	refused(&client.Change{NewName: "No!"}, connect.CodeInvalidArgument, "name")
	refused(&client.Change{Labels: map[string]string{"a=b": "c"}}, connect.CodeInvalidArgument, "KEY=VALUE")

	_, err = set(&client.Change{Name: "other", NewName: "third"})
	w.must(err)
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "third"})
	w.must(err)
	v, err := set(&client.Change{
		NewName: "other", Labels: map[string]string{"env": "test", "owner": "me"},
		Spec: &argonv1.MachineSpec{Networks: networks.BlankInterfaces(2), Firmware: argonv1.Firmware_FIRMWARE_UEFI},
		Devices: &client.Devices{
			Attach: []string{"data"}, Boot: "data", Publish: onePort(8080, 443),
			Unpublish: []uint32{8080},
		},
	})
	w.must(err)
	m := v
	if m.GetMeta().GetName() != "other" || len(m.GetSpec().GetPorts()) != 1 || m.GetSpec().GetPorts()[0].GetGuestPort() != 443 ||
		!slices.Equal(v.GetStatus().GetVolumeNames(), []string{"data", "root", "other-firmware"}) || len(m.GetSpec().GetNetworks()) != 2 || m.GetSpec().GetFirmware() != argonv1.Firmware_FIRMWARE_UEFI || m.GetMeta().GetLabels()["env"] != "test" {
		t.Errorf("machine = %v", v)
	}
	mac := m.GetSpec().GetNetworks()[0].GetMac()
	v, err = set(&client.Change{
		Name: "other", RemoveLabels: []string{"env"},
		Spec: &argonv1.MachineSpec{Detach: []string{"data"}, Networks: networks.BlankInterfaces(1)},
	})
	w.must(err)
	if m := v; m.GetSpec().GetNetworks()[0].GetMac() != mac || len(m.GetMeta().GetLabels()) != 1 || !slices.Equal(v.GetStatus().GetVolumeNames(), []string{"root", "other-firmware"}) {
		t.Errorf("machine = %v", v)
	}
	_, err = set(&client.Change{Name: "other", Spec: &argonv1.MachineSpec{Detach: []string{"other-firmware"}}})
	if err == nil || !strings.Contains(err.Error(), "holds the machine's firmware state") {
		t.Errorf("detaching the firmware volume: %v", err)
	}
	// The old name is available again.
	_, err = w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"data"}},
	})
	w.must(err)
	_, err = call(t, w.machines.StartMachine, &argonv1.StartMachineRequest{Name: "web"})
	w.must(err)
	refused(&client.Change{Spec: &argonv1.MachineSpec{Firmware: argonv1.Firmware_FIRMWARE_UEFI}}, connect.CodeFailedPrecondition, "[STOP machine web]")
	more := &argonv1.MachineSpec{NewDisks: []*argonv1.NewDisk{{Name: "more", SizeBytes: resource.MiB}}}
	w.must(second(set(&client.Change{Spec: more})))
	refused(&client.Change{Devices: &client.Devices{Boot: "more"}}, connect.CodeFailedPrecondition, "[STOP machine web]")
	_, err = set(&client.Change{Devices: &client.Devices{Publish: onePort(1080, 80)}})
	w.must(err)
}

// Disks and NICs of a running machine are hot-plugged and unplugged. An unplugged device stays
// assigned to the machine until the guest has released it.
func TestSetDevicesOfARunningMachine(t *testing.T) {
	w := newFixture(t)
	w.agents()
	for _, name := range []string{"root", "data", "more"} {
		_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
		w.must(err)
	}
	for _, req := range []*argonv1.Machine{{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"root", "data"}},
	}, {
		Meta: &argonv1.Meta{Name: "other"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"more"}},
	}} {
		_, err := w.create(req)
		w.must(err)
	}
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	web, _ := resource.ByName(&st.Machines, "web")
	change := func(f func(*catalogv1.Machine)) {
		t.Helper()
		_, err := w.store.Machines.Update(t.Context(), web.GetMeta().GetId(), func(m *catalogv1.Machine) error {
			f(m)
			return nil
		})
		w.must(err)
	}
	change(func(m *catalogv1.Machine) { // Simulate a running machine.
		m.Run.Desired, m.Assignment.ServerId, m.Assignment.Epoch, m.Assignment.ActiveHardware = argonv1.DesiredState_DESIRED_STATE_RUNNING, "A", 1, &argonv1.Hardware{Cpus: m.GetSpec().GetCpus(), MemoryBytes: m.GetSpec().GetMemoryBytes()}
	})
	set := func(req *client.Change) (*argonv1.Machine, error) {
		req.Name = "web"
		res, err := client.Set[*argonv1.Machine](t.Context(), w.client, req)
		return res.GetResource().GetMachine(), err
	}
	_, err = set(&client.Change{Spec: &argonv1.MachineSpec{Detach: []string{"root"}}})
	wantError(t, err, connect.CodeFailedPrecondition, "is running from boot volume root")
	_, err = set(&client.Change{Devices: &client.Devices{Attach: []string{"more"}}})
	wantError(t, err, connect.CodeFailedPrecondition, "[DETACH_VOLUME machine other more]")
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "other", KeepVolumes: true})
	w.must(err)
	for range 2 { // The call is idempotent.
		v, err := set(&client.Change{Spec: &argonv1.MachineSpec{Detach: []string{"data"}, Networks: networks.BlankInterfaces(2)}})
		w.must(err)
		m := v
		mac := m.GetSpec().GetNetworks()[1].GetMac()
		want := []string{"detaching disk data: waiting for the guest to release it or stop", "adding NIC " + mac}
		if !slices.Equal(v.GetStatus().GetPendingHotplug(), want) || len(m.GetStatus().GetVolumeNames()) != 2 || len(m.GetStatus().GetActiveHardware().GetNetworks()) != 1 {
			t.Errorf("pending hotplug %q; machine %v", v.GetStatus().GetPendingHotplug(), m)
		}
	}
	_, err = w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "next"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"data"}},
	})
	wantError(t, err, connect.CodeFailedPrecondition, "the guest of machine web has not released it")
	v, err := set(&client.Change{Devices: &client.Devices{Attach: []string{"data", "more"}}}) // Cancel the pending detach.
	w.must(err)
	if m := w.stored(v); len(m.GetRun().GetDetaching()) > 0 || len(m.GetSpec().GetVolumeIds()) != 3 || len(m.GetAssignment().GetActiveHardware().GetDisks()) != 2 {
		t.Errorf("machine = %v", m)
	}
	change(func(m *catalogv1.Machine) { m.Assignment.Migration = &argonv1.Migration{Id: "x", ToServerId: "B"} })
	_, err = set(&client.Change{Spec: &argonv1.MachineSpec{Detach: []string{"more"}}})
	wantError(t, err, connect.CodeFailedPrecondition, "being migrated or restarted")
	change(func(m *catalogv1.Machine) { m.Assignment.Migration, m.Spec.Networks = nil, nil })
	_, err = set(&client.Change{Spec: &argonv1.MachineSpec{Networks: networks.BlankInterfaces(2)}})
	wantError(t, err, connect.CodeFailedPrecondition, "[STOP machine web]")
	change(func(m *catalogv1.Machine) { m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED })
	_, err = set(&client.Change{Spec: &argonv1.MachineSpec{Detach: []string{"more"}}})
	wantError(t, err, connect.CodeFailedPrecondition, "is stopping")
}

func onePort(cluster, guest uint32) []*argonv1.PublishedPort {
	return []*argonv1.PublishedPort{{ClusterPort: cluster, GuestPort: guest}}
}

// Removing a machine removes the disks that were created with it and keeps the others. Creating a
// machine with the same name as a kept volume fails with advice on how to reuse the volume.
func TestRemoveMachineKeepsSeparateVolumes(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	create := func(req *argonv1.Machine) error {
		req.Meta.Name, req.Spec.Stopped = "web", true
		_, err := w.create(req)
		return err
	}
	w.must(create(&argonv1.Machine{Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{Image: "debian", VolumeIds: []string{"data"}}}))
	res, err := w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web"})
	w.must(err)
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	if _, ok := resource.ByName(&st.Volumes, "web"); ok || !slices.Equal(res.GetKeptVolumes(), []string{"data"}) {
		t.Errorf("kept volumes = %v; boot disk exists = %v", res.GetKeptVolumes(), ok)
	}
	if v, ok := resource.ByName(&st.Volumes, "data"); !ok || v.GetRemoving() {
		t.Error("a separately created volume was removed with the machine")
	}
	w.must(create(&argonv1.Machine{Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{Image: "debian"}}))
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web", KeepVolumes: true})
	w.must(err)
	wantError(t, create(&argonv1.Machine{Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{Image: "debian"}}), connect.CodeAlreadyExists, "use it with --volume web")
	w.must(create(&argonv1.Machine{Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"web"}}}))
	res, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web"})
	w.must(err)
	if !slices.Equal(res.GetKeptVolumes(), []string{"web"}) {
		t.Errorf("a previously kept volume was removed with the next machine; kept = %v", res.GetKeptVolumes())
	}
}

func TestRestart(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "v"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	_, err = w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Spec: &argonv1.MachineSpec{On: "b", VolumeIds: []string{"v"}}})
	w.must(err)
	_, err = call(t, w.machines.RestartMachine, &argonv1.RestartMachineRequest{Name: "web"})
	wantError(t, err, connect.CodeFailedPrecondition, "[START machine web]")
	_, err = w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "big"}, Spec: &argonv1.MachineSpec{On: "nope", VolumeIds: []string{"v"}}})
	if err == nil || !strings.Contains(err.Error(), "nope") && !strings.Contains(err.Error(), "volume v") {
		t.Errorf("got %v", err)
	}
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	m, _ := resource.ByName(&st.Machines, "web")
	if m.GetRun().GetStartOn() != "B" {
		t.Errorf("StartOn = %q, want B", m.GetRun().GetStartOn())
	}
	_, err = w.store.Machines.Update(t.Context(), m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
		m.Assignment.ServerId, m.Assignment.Epoch = "A", 1
		return nil
	})
	w.must(err)
	for range 2 { // The call is idempotent.
		res, err := call(t, w.machines.RestartMachine, &argonv1.RestartMachineRequest{Name: "web", Force: true})
		w.must(err)
		if now := w.stored(res.GetMachine()); !now.GetAssignment().GetMove().GetRestart() || now.GetAssignment().GetMove().GetEpoch() != 1 || !now.GetRun().GetForceStop() {
			t.Errorf("machine = %v", now)
		}
	}
	res, err := call(t, w.machines.ResetMachine, &argonv1.ResetMachineRequest{Name: "web"})
	w.must(err)
	if w.env.Guests.(*fakeGuests).resets != 1 || res.GetMachine() == nil {
		t.Error("guest was not reset")
	}
}
