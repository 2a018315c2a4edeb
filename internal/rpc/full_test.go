package rpc

import (
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// When the catalog is full, a call that would grow it fails with an error that includes advice.
// Calls that free space still succeed.
func TestFullCatalog(t *testing.T) {
	w := newFixture(t)
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	w.agents()
	_, err = call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: "data", SizeBytes: resource.MiB})
	w.must(err)
	_, err = call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "web", Image: "debian", Stopped: true})
	w.must(err)
	w.must(w.env.Store.SetFull(t.Context(), true))
	const says = "the catalog is full: remove"
	_, err = call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: "more", SizeBytes: resource.MiB})
	wantError(t, err, connect.CodeResourceExhausted, says)
	_, err = call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "more", Image: "debian"})
	wantError(t, err, connect.CodeResourceExhausted, says)
	_, err = call(t, w.machines.SetCloudInit, &argonv1.SetCloudInitRequest{Name: "web", CloudInit: &argonv1.CloudInit{UserData: []byte("#!/bin/sh\n")}})
	wantError(t, err, connect.CodeResourceExhausted, says)
	_, err = call(t, w.machines.SetCloudInit, &argonv1.SetCloudInitRequest{Name: "web", CloudInit: &argonv1.CloudInit{PasswordHash: "$6$a$" + strings.Repeat("b", 80)}})
	wantError(t, err, connect.CodeResourceExhausted, says)
	status, err := call(t, w.cluster.Status, &argonv1.StatusRequest{})
	if err != nil || !status.GetCatalog().GetFull() || status.GetCatalog().GetQuotaBytes() != 1000 || !strings.Contains(status.GetWarnings()[0], "rejects new data") {
		t.Errorf("status: %v, %v", status, err)
	}
	_, err = call(t, w.machines.StartMachine, &argonv1.StartMachineRequest{Name: "web"})
	w.must(err)
	_, err = call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "web", Force: true})
	w.must(err)
	_, err = call(t, w.volumes.RemoveVolume, &argonv1.RemoveVolumeRequest{Name: "data"})
	w.must(err)
	w.must(w.env.Store.SetFull(t.Context(), false))
	_, err = call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: "more", SizeBytes: resource.MiB})
	w.must(err)
}
