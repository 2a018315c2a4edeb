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
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	_, err = w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Spec: &argonv1.MachineSpec{Image: "debian", Stopped: true}})
	w.must(err)
	w.must(w.env.Store.SetFull(t.Context(), true))
	const says = "the catalog is full: remove"
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "more"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	wantError(t, err, connect.CodeResourceExhausted, says)
	_, err = w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "more"}, Spec: &argonv1.MachineSpec{Image: "debian"}})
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
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web", Force: true})
	w.must(err)
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "data"})
	w.must(err)
	w.must(w.env.Store.SetFull(t.Context(), false))
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "more"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
}
