package rpc

import (
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
)

func TestSetMachineFields(t *testing.T) {
	w := newFixture(t)
	w.agents()
	for _, name := range []string{"root", "data"} {
		_, err := call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: name, SizeBytes: resource.MiB})
		w.must(err)
	}
	_, err := call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "web", Spec: &argonv1.MachineSpec{VolumeIds: []string{"root"}, Ports: onePort(8080, 80)}, Stopped: true})
	w.must(err)
	_, err = call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "other", Spec: &argonv1.MachineSpec{VolumeIds: []string{"data"}, Ports: onePort(9090, 80)}, Stopped: true})
	w.must(err)
	set := func(req *argonv1.SetMachineRequest) (*argonv1.MachineView, error) {
		t.Helper()
		if req.Name == "" {
			req.Name = "web"
		}
		res, err := call(t, w.machines.SetMachine, req)
		return res.GetMachine(), err
	}
	refused := func(req *argonv1.SetMachineRequest, code connect.Code, substr string) {
		t.Helper()
		_, err := set(req)
		wantError(t, err, code, substr)
	}
	refused(&argonv1.SetMachineRequest{Publish: onePort(9090, 80)}, connect.CodeFailedPrecondition, "published by machine other")
	refused(&argonv1.SetMachineRequest{Publish: onePort(8080, 81)}, connect.CodeInvalidArgument, "published twice")
	refused(&argonv1.SetMachineRequest{Unpublish: []uint32{81}}, connect.CodeFailedPrecondition, "is not published")
	refused(&argonv1.SetMachineRequest{Attach: []string{"data"}}, connect.CodeFailedPrecondition, "[DETACH_VOLUME machine other data]")
	refused(&argonv1.SetMachineRequest{Attach: []string{"root"}}, connect.CodeInvalidArgument, "is already attached")
	refused(&argonv1.SetMachineRequest{Detach: []string{"root"}}, connect.CodeFailedPrecondition, "cannot detach the last disk")
	refused(&argonv1.SetMachineRequest{Detach: []string{"nope"}}, connect.CodeFailedPrecondition, "is not attached")
	refused(&argonv1.SetMachineRequest{Boot: "data"}, connect.CodeFailedPrecondition, "is not attached")
	refused(&argonv1.SetMachineRequest{UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"networks"}}}, connect.CodeInvalidArgument, "network interfaces")
	refused(&argonv1.SetMachineRequest{Spec: &argonv1.MachineSpec{Firmware: 9}}, connect.CodeInvalidArgument, "unknown Firmware value 9")
	for _, mask := range []*fieldmaskpb.FieldMask{nil, {Paths: []string{"cloud_init.user_data"}}} {
		refused(&argonv1.SetMachineRequest{Spec: &argonv1.MachineSpec{CloudInit: &argonv1.CloudInit{UserData: []byte("x")}}, UpdateMask: mask}, connect.CodeInvalidArgument, "use SetCloudInit")
	}
	refused(&argonv1.SetMachineRequest{Spec: &argonv1.MachineSpec{StopTimeout: &durationpb.Duration{Seconds: 11, Nanos: -5}}}, connect.CodeInvalidArgument, "stopTimeout")
	fractional := &argonv1.MachineSpec{StopTimeout: &durationpb.Duration{Seconds: 11, Nanos: 5}}
	refused(&argonv1.SetMachineRequest{Spec: fractional}, connect.CodeInvalidArgument, "whole seconds")
	refused(&argonv1.SetMachineRequest{NewName: "other"}, connect.CodeAlreadyExists, "already exists")
	refused(&argonv1.SetMachineRequest{NewName: "No!"}, connect.CodeInvalidArgument, "name")
	refused(&argonv1.SetMachineRequest{Labels: map[string]string{"a=b": "c"}}, connect.CodeInvalidArgument, "KEY=VALUE")

	_, err = set(&argonv1.SetMachineRequest{Name: "other", NewName: "third"})
	w.must(err)
	_, err = call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "third"})
	w.must(err)
	v, err := set(&argonv1.SetMachineRequest{
		NewName: "other", Publish: onePort(8080, 443), Unpublish: []uint32{8080}, Attach: []string{"data"}, Boot: "data",
		Spec: &argonv1.MachineSpec{Networks: networks.BlankInterfaces(2), Firmware: argonv1.Firmware_FIRMWARE_UEFI}, Labels: map[string]string{"env": "test", "owner": "me"},
	})
	w.must(err)
	m := v.GetMachine()
	if m.GetMeta().GetName() != "other" || len(m.GetSpec().GetPorts()) != 1 || m.GetSpec().GetPorts()[0].GetGuestPort() != 443 ||
		!slices.Equal(v.GetVolumeNames(), []string{"data", "root", "web-firmware"}) || len(m.GetSpec().GetNetworks()) != 2 || m.GetSpec().GetFirmware() != argonv1.Firmware_FIRMWARE_UEFI || m.GetMeta().GetLabels()["env"] != "test" {
		t.Errorf("machine = %v", v)
	}
	mac := m.GetSpec().GetNetworks()[0].GetMac()
	v, err = set(&argonv1.SetMachineRequest{Name: "other", Spec: &argonv1.MachineSpec{Networks: networks.BlankInterfaces(1)}, RemoveLabels: []string{"env"}, Detach: []string{"data"}})
	w.must(err)
	if m := v.GetMachine(); m.GetSpec().GetNetworks()[0].GetMac() != mac || len(m.GetMeta().GetLabels()) != 1 || !slices.Equal(v.GetVolumeNames(), []string{"root", "web-firmware"}) {
		t.Errorf("machine = %v", v)
	}
	_, err = set(&argonv1.SetMachineRequest{Name: "other", Detach: []string{"web-firmware"}})
	if err == nil || !strings.Contains(err.Error(), "holds the machine's firmware state") {
		t.Errorf("detaching the firmware volume: %v", err)
	}
	// The old name is available again.
	_, err = call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "web", Spec: &argonv1.MachineSpec{VolumeIds: []string{"data"}}, Stopped: true})
	w.must(err)
	_, err = call(t, w.machines.StartMachine, &argonv1.StartMachineRequest{Name: "web"})
	w.must(err)
	refused(&argonv1.SetMachineRequest{Spec: &argonv1.MachineSpec{Firmware: argonv1.Firmware_FIRMWARE_UEFI}}, connect.CodeFailedPrecondition, "[STOP machine web]")
	refused(&argonv1.SetMachineRequest{Boot: "data"}, connect.CodeFailedPrecondition, "[STOP machine web]")
	_, err = set(&argonv1.SetMachineRequest{Publish: onePort(1080, 80)})
	w.must(err)
}

// Disks and NICs of a running machine are hot-plugged and unplugged. An unplugged device stays
// assigned to the machine until the guest has released it.
func TestSetDevicesOfARunningMachine(t *testing.T) {
	w := newFixture(t)
	w.agents()
	for _, name := range []string{"root", "data", "more"} {
		_, err := call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: name, SizeBytes: resource.MiB})
		w.must(err)
	}
	for _, req := range []*argonv1.CreateMachineRequest{{Name: "web", Spec: &argonv1.MachineSpec{VolumeIds: []string{"root", "data"}}, Stopped: true}, {Name: "other", Spec: &argonv1.MachineSpec{VolumeIds: []string{"more"}}, Stopped: true}} {
		_, err := call(t, w.machines.CreateMachine, req)
		w.must(err)
	}
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	web, _ := resource.ByName(&st.Machines, "web")
	change := func(f func(*argonv1.Machine)) {
		t.Helper()
		_, err := w.store.Machines.Update(t.Context(), web.GetMeta().GetId(), func(m *argonv1.Machine) error {
			f(m)
			return nil
		})
		w.must(err)
	}
	change(func(m *argonv1.Machine) { // Simulate a running machine.
		m.Run.Desired, m.Assignment.ServerId, m.Assignment.Epoch, m.Assignment.ActiveHardware = argonv1.DesiredState_DESIRED_STATE_RUNNING, "A", 1, &argonv1.Hardware{Cpus: m.GetSpec().GetCpus(), MemoryBytes: m.GetSpec().GetMemoryBytes()}
	})
	set := func(req *argonv1.SetMachineRequest) (*argonv1.MachineView, error) {
		req.Name = "web"
		res, err := call(t, w.machines.SetMachine, req)
		return res.GetMachine(), err
	}
	_, err = set(&argonv1.SetMachineRequest{Detach: []string{"root"}})
	wantError(t, err, connect.CodeFailedPrecondition, "is running from boot volume root")
	_, err = set(&argonv1.SetMachineRequest{Attach: []string{"more"}})
	wantError(t, err, connect.CodeFailedPrecondition, "[DETACH_VOLUME machine other more]")
	_, err = call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "other", KeepVolumes: true})
	w.must(err)
	for range 2 { // The call is idempotent.
		v, err := set(&argonv1.SetMachineRequest{Detach: []string{"data"}, Spec: &argonv1.MachineSpec{Networks: networks.BlankInterfaces(2)}})
		w.must(err)
		m := v.GetMachine()
		mac := m.GetSpec().GetNetworks()[1].GetMac()
		want := []string{"detaching disk data: waiting for the guest to release it or stop", "adding NIC " + mac}
		if !slices.Equal(v.GetPendingHotplug(), want) || len(m.GetSpec().GetVolumeIds()) != 2 || len(m.GetAssignment().GetActiveHardware().GetNetworks()) != 1 {
			t.Errorf("pending hotplug %q; machine %v", v.GetPendingHotplug(), m)
		}
	}
	_, err = call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "next", Spec: &argonv1.MachineSpec{VolumeIds: []string{"data"}}, Stopped: true})
	wantError(t, err, connect.CodeFailedPrecondition, "the guest of machine web has not released it")
	v, err := set(&argonv1.SetMachineRequest{Attach: []string{"data", "more"}}) // Cancel the pending detach.
	w.must(err)
	if m := v.GetMachine(); len(m.GetRun().GetDetaching()) > 0 || len(m.GetSpec().GetVolumeIds()) != 3 || len(m.GetAssignment().GetActiveHardware().GetDisks()) != 2 {
		t.Errorf("machine = %v", m)
	}
	change(func(m *argonv1.Machine) { m.Assignment.Migration = &argonv1.Migration{Id: "x", ToServerId: "B"} })
	_, err = set(&argonv1.SetMachineRequest{Detach: []string{"more"}})
	wantError(t, err, connect.CodeFailedPrecondition, "being migrated or restarted")
	change(func(m *argonv1.Machine) { m.Assignment.Migration, m.Spec.Networks = nil, nil })
	_, err = set(&argonv1.SetMachineRequest{Spec: &argonv1.MachineSpec{Networks: networks.BlankInterfaces(2)}})
	wantError(t, err, connect.CodeFailedPrecondition, "[STOP machine web]")
	change(func(m *argonv1.Machine) { m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED })
	_, err = set(&argonv1.SetMachineRequest{Detach: []string{"more"}})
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
	_, err = call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: "data", SizeBytes: resource.MiB})
	w.must(err)
	create := func(req *argonv1.CreateMachineRequest) error {
		req.Name, req.Stopped = "web", true
		_, err := call(t, w.machines.CreateMachine, req)
		return err
	}
	w.must(create(&argonv1.CreateMachineRequest{Image: "debian", Spec: &argonv1.MachineSpec{VolumeIds: []string{"data"}}}))
	res, err := call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "web"})
	w.must(err)
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	if _, ok := resource.ByName(&st.Volumes, "web"); ok || !slices.Equal(res.GetKeptVolumes(), []string{"data"}) {
		t.Errorf("kept volumes = %v; boot disk exists = %v", res.GetKeptVolumes(), ok)
	}
	if v, ok := resource.ByName(&st.Volumes, "data"); !ok || v.GetRemoving() {
		t.Error("a separately created volume was removed with the machine")
	}
	w.must(create(&argonv1.CreateMachineRequest{Image: "debian"}))
	_, err = call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "web", KeepVolumes: true})
	w.must(err)
	wantError(t, create(&argonv1.CreateMachineRequest{Image: "debian"}), connect.CodeAlreadyExists, "use it with --volume web")
	w.must(create(&argonv1.CreateMachineRequest{Spec: &argonv1.MachineSpec{VolumeIds: []string{"web"}}}))
	res, err = call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "web"})
	w.must(err)
	if !slices.Equal(res.GetKeptVolumes(), []string{"web"}) {
		t.Errorf("a previously kept volume was removed with the next machine; kept = %v", res.GetKeptVolumes())
	}
}

func TestRestart(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: "v", SizeBytes: resource.MiB})
	w.must(err)
	_, err = call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "web", Spec: &argonv1.MachineSpec{VolumeIds: []string{"v"}}, On: "b"})
	w.must(err)
	_, err = call(t, w.machines.RestartMachine, &argonv1.RestartMachineRequest{Name: "web"})
	wantError(t, err, connect.CodeFailedPrecondition, "[START machine web]")
	_, err = call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "big", Spec: &argonv1.MachineSpec{VolumeIds: []string{"v"}}, On: "nope"})
	if err == nil || !strings.Contains(err.Error(), "nope") && !strings.Contains(err.Error(), "volume v") {
		t.Errorf("got %v", err)
	}
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	m, _ := resource.ByName(&st.Machines, "web")
	if m.GetRun().GetStartOn() != "B" {
		t.Errorf("StartOn = %q, want B", m.GetRun().GetStartOn())
	}
	_, err = w.store.Machines.Update(t.Context(), m.GetMeta().GetId(), func(m *argonv1.Machine) error {
		m.Assignment.ServerId, m.Assignment.Epoch = "A", 1
		return nil
	})
	w.must(err)
	for range 2 { // The call is idempotent.
		res, err := call(t, w.machines.RestartMachine, &argonv1.RestartMachineRequest{Name: "web", Force: true})
		w.must(err)
		if now := res.GetMachine().GetMachine(); !now.GetAssignment().GetMove().GetRestart() || now.GetAssignment().GetMove().GetEpoch() != 1 || !now.GetRun().GetForceStop() {
			t.Errorf("machine = %v", now)
		}
	}
	res, err := call(t, w.machines.ResetMachine, &argonv1.ResetMachineRequest{Name: "web"})
	w.must(err)
	if w.env.Guests.(*fakeGuests).resets != 1 || res.GetMachine() == nil {
		t.Error("guest was not reset")
	}
}
