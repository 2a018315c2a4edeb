package peer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
)

// stallingServer answers each request with two empty messages, and then with silence.
type stallingServer struct{}

func (stallingServer) Do(r *http.Request) (*http.Response, error) {
	const emptyMessageLen = 5
	silence, w := io.Pipe()
	context.AfterFunc(r.Context(), func() { w.CloseWithError(r.Context().Err()) })
	return &http.Response{
		StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {"application/grpc"}},
		Body: io.NopCloser(io.MultiReader(bytes.NewReader(make([]byte, 2*emptyMessageLen)), silence)),
	}, nil
}

func TestReadImageEndsWhenTheServerStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from := peerv1connect.NewPeerServiceClient(stallingServer{}, "https://server", connect.WithGRPC())
		parts := 0
		err := ReadImage(t.Context(), from, "image", func(int64, []byte) error {
			parts++
			time.Sleep(2 * imageStallTimeout) // A slow writer is not the server's fault.
			return nil
		})
		if !errors.Is(err, errImageStalled) || parts != 2 {
			t.Errorf("got %v after %d parts, want a stall after 2", err, parts)
		}
	})
}
