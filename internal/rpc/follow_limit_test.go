package rpc

import (
	"context"
	"net/http/httptest"
	"testing"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	"github.com/argon-cluster/argon/internal/resource/clusters"
)

func TestConfinedServerHasFewCatalogStreams(t *testing.T) {
	w := confinedFixture(t)
	voter := httptest.NewUnstartedServer(asServer(New(w.local, w.env.Log).Handler(), serverB))
	voter.EnableHTTP2 = true
	voter.StartTLS()
	defer voter.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for i := range clusters.MaxFollowStreams + 1 {
		stream := opened(peerv1connect.NewCatalogServiceClient(voter.Client(), voter.URL).FollowCatalog(ctx))
		defer func() { _, _ = stream.CloseRequest(), stream.CloseResponse() }()
		_ = stream.Send(&peerv1.FollowCatalogRequest{}) // If Send fails, Receive returns the cause.
		if _, err := stream.Receive(); (err == nil) != (i < clusters.MaxFollowStreams) {
			t.Errorf("stream %d: got %v; the limit is %d", i+1, err, clusters.MaxFollowStreams)
		}
	}
}
