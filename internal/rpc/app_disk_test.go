package rpc

import (
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
)

// Creating a machine that boots from an app image fails up front in two cases: the machine's spec
// cannot boot such a disk, or no disk can be built from the given source.
func TestAppDisk(t *testing.T) {
	w := newFixture(t)
	for name, format := range map[string]image.Format{"app-disk": image.AppDisk, "debian": image.QCOW2, "app": image.App} {
		w.must(w.store.Images.Create(t.Context(), &catalogv1.Image{
			Meta: &argonv1.Meta{Id: name, Name: name}, SourceFormat: string(format), SizeBytes: resource.MiB,
			Copies: []*argonv1.ImageCopy{{ServerId: "GONE", Ready: true}},
		}))
	}
	for says, spec := range map[string]*argonv1.MachineSpec{
		"the app and its kernel need at least 128 MiB": {MemoryBytes: 64 * resource.MiB},
		"boots only with BIOS":                         {Firmware: argonv1.Firmware_FIRMWARE_UEFI},
	} {
		_, err := w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Spec: merged(spec, &argonv1.MachineSpec{Image: "app-disk"})})
		wantError(t, err, connect.CodeInvalidArgument, says)
	}
	for url, want := range map[string]struct {
		code connect.Code
		says string
	}{
		"image://nothing": {connect.CodeNotFound, "nothing"},
		"image://debian":  {connect.CodeFailedPrecondition, "not an app image"},
		"image://app":     {connect.CodeFailedPrecondition, "no live server has a copy"},
	} {
		_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "new", Format: string(image.AppDisk), Url: url}, nil)
		wantError(t, err, want.code, want.says)
	}
}

func TestImportOfARemoteAppRunsLocally(t *testing.T) {
	w := newFixture(t)
	app, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "app", Format: "raw"}, disk(resource.MiB))
	w.must(err)
	app.SourceFormat, app.Copies[0].ServerId = string(image.App), "B"
	w.must(w.store.Images.Put(t.Context(), app))
	there := *w.env
	there.ServerID = "B"
	b := &fixture{t: t, local: &fakeLocal{env: &there}}
	b.serve(asServer(New(b.local, w.env.Log).Handler(), resource.Caller{Kind: resource.Server, ID: "A", Serial: "1"}))
	w.setPeers(onePeer{"B", b.listener})
	w.env.Images, err = image.NewStore(image.Options{Dir: t.TempDir()})
	w.must(err)

	got, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "new", Format: "raw", Url: "image://app"}, nil)
	w.must(err)
	if got.GetCopies()[0].GetServerId() != "A" || got.GetSha256() != app.GetSha256() {
		t.Errorf("got %v, want the same content, imported on the server that enforces the caller's limits", got)
	}
}
