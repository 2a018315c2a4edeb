package rpc

import (
	"bytes"
	"strings"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/image/seed"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
)

func TestCloudInit(t *testing.T) {
	w := newFixture(t)
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	boot := &argonv1.CloudInit{Revision: 77, User: "alice", PasswordHash: "$6$a$b", UserData: []byte("#!/bin/sh\n"), NetworkConfig: []byte("version: 2\n")}
	res, err := w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.MachineSpec{
			Image: "debian", CloudInit: boot, Firmware: argonv1.Firmware_FIRMWARE_UEFI,
			Networks: networks.BlankInterfaces(2),
		},
	})
	w.must(err)
	record := func() *catalogv1.Machine {
		t.Helper()
		st, err := w.env.CurrentState(t.Context())
		w.must(err)
		m, _ := resource.ByName(&st.Machines, "web")
		return m
	}
	m, err := w.env.Store.WithCloudInit(t.Context(), record())
	w.must(err)
	if b := m.GetSpec().GetCloudInit(); b.GetRevision() != 1 || b.GetPasswordHash() != "$6$a$b" || !bytes.Equal(b.GetUserData(), boot.GetUserData()) {
		t.Errorf("unexpected stored cloud-init: %v", b)
	}
	if n := m.GetSpec().GetNetworks(); m.GetSpec().GetFirmware() != argonv1.Firmware_FIRMWARE_UEFI || len(n) != 2 || n[0].GetMac() == n[1].GetMac() || !strings.HasPrefix(n[0].GetMac(), "52:54:00:") {
		t.Errorf("unexpected stored firmware or NICs: %v, %v", m.GetSpec().GetFirmware(), m.GetSpec().GetNetworks())
	}
	list, err := client.List[*argonv1.Machine](t.Context(), w.client, "", nil)
	w.must(err)
	for _, shown := range []*argonv1.Machine{res.GetResource().GetMachine(), list[0]} {
		if b := shown.GetStatus().GetCloudInit(); b.GetUser() != "alice" || b.GetPasswordHash() != "" || b.GetUserData() != nil || b.GetNetworkConfig() != nil || b.GetContentId() != "" {
			t.Errorf("unexpected cloud-init in the response: %v", b)
		}
	}
	set := func(b *argonv1.CloudInit, revision uint32) {
		t.Helper()
		_, err := call(t, w.machines.SetCloudInit, &argonv1.SetCloudInitRequest{Name: "web", CloudInit: b})
		w.must(err)
		if got := record().GetSpec().GetCloudInit().GetRevision(); got != revision {
			t.Errorf("revision %d, want %d", got, revision)
		}
	}
	set(boot, 1) // An identical configuration keeps the revision.
	set(&argonv1.CloudInit{User: "bob"}, 2)
	// A caller cannot obtain stored cloud-init data by passing its content ID.
	set(&argonv1.CloudInit{User: "bob", ContentId: m.GetSpec().GetCloudInit().GetContentId()}, 2)
	set(nil, 0)

	large := &argonv1.CloudInit{UserData: make([]byte, seed.MaxBytes+1)}
	_, err = call(t, w.machines.SetCloudInit, &argonv1.SetCloudInitRequest{Name: "web", CloudInit: large})
	wantError(t, err, connect.CodeInvalidArgument, "at most 65536")
	_, err = call(t, w.machines.SetCloudInit, &argonv1.SetCloudInitRequest{Name: "none"})
	wantError(t, err, connect.CodeNotFound, "none")
	_, err = w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "x"}, Spec: &argonv1.MachineSpec{Image: "debian", CloudInit: large}})
	wantError(t, err, connect.CodeInvalidArgument, "at most 65536")
}

// A machine can have a boot disk that is created from an image, and existing volumes as additional
// disks.
func TestSeveralDisks(t *testing.T) {
	w := newFixture(t)
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	w.agents()
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	res, err := w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.MachineSpec{Image: "debian", VolumeIds: []string{"data"}},
	})
	w.must(err)
	if got := strings.Join(res.GetResource().GetMachine().GetStatus().GetVolumeNames(), " "); got != "web data" {
		t.Errorf("disks = %s", got)
	}
}

// A machine can be created with explicit MAC addresses, but not with another machine's.
func TestMACAddresses(t *testing.T) {
	w := newFixture(t)
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	create := func(name string, macs ...string) ([]*argonv1.NetworkInterface, error) {
		res, err := w.create(&argonv1.Machine{
			Meta: &argonv1.Meta{Name: name},
			Spec: &argonv1.MachineSpec{Image: "debian", Networks: nics(macs...)},
		})
		return res.GetResource().GetMachine().GetSpec().GetNetworks(), err
	}
	got, err := create("a", "00:50:56:AA:BB:CC", "", "")
	w.must(err)
	if len(got) != 3 || got[0].GetMac() != "00:50:56:aa:bb:cc" || got[1].GetMac() == "" || got[1].GetMac() == got[2].GetMac() {
		t.Errorf("got %v", got)
	}
	for _, c := range []struct {
		macs []string
		code connect.Code
		says string
	}{
		{[]string{"00:50:56:aa:bb:cc"}, connect.CodeFailedPrecondition, "machine a has MAC address"},
		{[]string{"01:50:56:aa:bb:cc"}, connect.CodeInvalidArgument, "want a unicast address"},
		{[]string{"nonsense"}, connect.CodeInvalidArgument, "invalid MAC address"},
		{[]string{"00:50:56:00:00:01", "00-50-56-00-00-01"}, connect.CodeInvalidArgument, "duplicate MAC address"},
	} {
		_, err := create("b", c.macs...)
		wantError(t, err, c.code, c.says)
	}
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	of := nics("00:50:56:aa:bb:cc", "00:50:56:00:00:01")
	warnings := networks.ClearDuplicateMACs(st, of)
	if of[0].GetMac() != "" || of[1].GetMac() != "00:50:56:00:00:01" || len(warnings) != 1 {
		t.Errorf("after ClearDuplicateMACs: %v, warnings %q", of, warnings)
	}
}

func nics(macs ...string) []*argonv1.NetworkInterface {
	list := networks.BlankInterfaces(len(macs))
	for i, mac := range macs {
		list[i].Mac = mac
	}
	return list
}
