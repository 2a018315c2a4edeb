package rpc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/images"
)

// If the catalog write that records an image times out, the write may still have succeeded, so the
// image's data is kept. The data is deleted only if the record is known not to exist.
func TestImageThatMayBeRecorded(t *testing.T) {
	w := newFixture(t)
	store, err := catalog.Open(t.Context(), w.etcd.Client("slow"))
	w.must(err)
	slow := *w.env
	slow.Store = store
	staged := func(id string) *image.Staged {
		staged, err := w.env.Images.Import(t.Context(), id, image.Request{Data: bytes.NewReader(disk(resource.MiB))}, func(image.Progress) {})
		w.must(err)
		return staged
	}
	isHere := func(id string) bool {
		f, err := w.env.Images.Open(id)
		if err == nil {
			_ = f.Close()
		}
		return err == nil
	}
	first, late, twice := catalog.NewID(), catalog.NewID(), catalog.NewID()
	w.must(images.RecordImage(t.Context(), &slow, first, &argonv1.ImportImageRequest_Header{Name: "first"}, staged(first), false))
	w.etcd.Freeze("slow")
	err = images.RecordImage(t.Context(), &slow, late, &argonv1.ImportImageRequest_Header{Name: "late"}, staged(late), false)
	wantError(t, err, connect.CodeUnavailable, "")
	if !isHere(late) {
		t.Error("data of a possibly recorded image was deleted")
	}
	w.etcd.Thaw("slow")

	err = images.RecordImage(t.Context(), w.env, twice, &argonv1.ImportImageRequest_Header{Name: "first"}, staged(twice), false)
	wantError(t, err, connect.CodeAlreadyExists, "first")
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	if err := images.RecordImage(gone, w.env, twice, &argonv1.ImportImageRequest_Header{Name: "gone"}, staged(twice), false); !errors.Is(err, context.Canceled) {
		t.Errorf("RecordImage with a canceled context: %v", err)
	}
	if isHere(twice) {
		t.Error("data of an unrecorded image was kept")
	}
}

// Removing an image with hundreds of clones marks all of them for flattening in a single
// transaction.
func TestRemoveImageWithManyClones(t *testing.T) {
	w := newFixture(t)
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(resource.MiB))
	w.must(err)
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	debian, _ := resource.ByName(&st.Images, "debian")
	const many = 300
	txn := w.store.Txn()
	for i := range many {
		txn.Create(&catalogv1.Volume{Meta: &argonv1.Meta{Name: fmt.Sprint("v", i)}, SizeBytes: resource.MiB, Base: &argonv1.Base{ImageId: debian.GetMeta().GetId()}})
	}
	w.must(txn.Commit(t.Context()))
	res, err := w.remove(&argonv1.DeleteResourceRequest{Kind: "image", Name: "debian", Flatten: true})
	if err != nil || len(res.GetWaitsFor()) != many {
		t.Errorf("waits for %d volumes, %v", len(res.GetWaitsFor()), err)
	}
}
