package rpc

import (
	"fmt"
	"strings"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestImageSourceHidesCredentials(t *testing.T) {
	const source, want = "https://user:secret@example.org/a.img", "https://xxxxx@example.org/a.img"
	w := newFixture(t)
	upload := func(header *argonv1.ImportImageRequest_Header) (image *catalogv1.Image, err error) {
		stream := opened(w.images.ImportImage(t.Context()))
		defer stream.CloseResponse()
		_ = stream.Send(&argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Header_{Header: header}})
		_ = stream.Send(&argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Data{Data: disk(resource.MiB)}})
		_ = stream.CloseRequest()
		for image == nil && err == nil {
			var res *argonv1.ImportImageResponse
			res, err = stream.Receive()
			image, _ = w.store.Images.Get(t.Context(), res.GetImage().GetMeta().GetId())
		}
		return image, err
	}
	image, err := upload(&argonv1.ImportImageRequest_Header{Name: "new", Source: source})
	if err != nil || image.GetSource() != want {
		t.Fatalf("the record's source is %q: %v", image.GetSource(), err)
	}
	_, err = upload(&argonv1.ImportImageRequest_Header{Name: "local", Url: "https://127.0.0.1:1/a.img"})
	wantError(t, err, connect.CodeInvalidArgument, "[ALLOW_IMPORT cluster 127.0.0.1:1]")

	// Even if the image's record contains a source URL with a password, the API does not return the
	// password.
	_, err = w.store.Images.Update(t.Context(), image.GetMeta().GetId(), func(i *catalogv1.Image) error {
		i.Source = source
		return nil
	})
	w.must(err)
	list, err := client.List[*argonv1.Image](t.Context(), w.client, "", nil)
	w.must(err)
	one, err := client.Get[*argonv1.Image](t.Context(), w.client, "new")
	w.must(err)
	if got := fmt.Sprint(list) + one.String(); strings.Count(got, want) != 2 {
		t.Errorf("got %s", got)
	}
}
