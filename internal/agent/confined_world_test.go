package agent

import (
	"context"
	"net"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/confined"
)

// confinedStore returns a catalog store that goes through a voter's gateway, as on a confined
// server. The store works until ctx is done. The test hosts use it so that every write by the agent
// is checked against the voters' authorization rules; writing a field that no rule allows fails the
// test.
func (w *testCluster) confinedStore(ctx context.Context, wg *sync.WaitGroup, serverID string) *catalog.Store {
	w.t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		w.t.Fatal(err)
	}
	conn, err := grpc.NewClient(ln.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		w.t.Fatal(err)
	}
	voter := grpc.NewServer(grpc.WaitForHandlers(true))
	(&confined.Gateway{
		Backend: func() (confined.Backend, error) { return confined.Backend{Store: w.store, View: w.view}, nil },
		Caller:  func(context.Context) string { return serverID },
		Refused: func(_, method string, err error) { w.t.Logf("server %s: %s was refused: %v", serverID, method, err) },
	}).Register(voter)
	wg.Go(func() { _ = voter.Serve(ln) })
	wg.Go(func() {
		<-ctx.Done()
		_ = conn.Close()
		voter.Stop()
	})
	store, err := catalog.OpenConfinable(ctx, w.cli, func() catalog.Remote { return confined.NewClient(conn) })
	if err != nil {
		w.t.Fatal(err)
	}
	return store
}
