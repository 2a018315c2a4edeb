package watch

import (
	"cmp"
	"context"
	"sync"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
)

// Until reads a watch stream until the "check" function reports that the wait is over. It calls
// that function for each response. It also calls it periodically with the most recent response. If
// the server becomes unreachable, Until reconnects to the next server.
func Until[Req, Res any](
	ctx context.Context, watch func(context.Context, *Req) (*connect.ServerStreamForClient[Res], error), req *Req,
	check func(*Res) (done bool, err error),
) error {
	return reconnecting(ctx, watchOutage, func() (received bool, err error) {
		err = watchOnce(ctx, watch, req, func(res *Res) (bool, error) {
			received = true
			return check(res)
		})
		return received, err
	})
}

// watchOutage is how long a waiting command keeps trying to reconnect after its watch stream
// breaks.
const watchOutage = 15 * time.Second

func watchOnce[Req, Res any](
	ctx context.Context, watch func(context.Context, *Req) (*connect.ServerStreamForClient[Res], error), req *Req,
	check func(*Res) (done bool, err error),
) error {
	ctx, cancel := context.WithCancel(ctx)
	var receiving sync.WaitGroup
	defer receiving.Wait()
	defer cancel()
	stream, err := watch(ctx, req)
	if err != nil {
		return streamError(ctx, err)
	}
	news, ended := make(chan *Res), make(chan error, 1)
	receiving.Go(func() {
		defer stream.Close()
		for stream.Receive() {
			select {
			case news <- stream.Msg():
			case <-ctx.Done():
				ended <- ctx.Err()
				return
			}
		}
		ended <- cmp.Or(streamError(ctx, stream.Err()), errConnectionLost)
	})
	again := time.NewTicker(PollInterval) // Periodic checks let the caller detect a timeout.
	defer again.Stop()
	var last *Res
	for {
		select {
		case last = <-news:
		case err := <-ended:
			return err
		case <-again.C:
			if last == nil {
				continue
			}
		}
		if done, err := check(last); done || err != nil {
			return err
		}
	}
}

// Resource is like Until, for one resource.
func Resource[R schema.Object](ctx context.Context, c *client.Client, name string, check func(R) (done bool, err error)) error {
	req := &argonv1.WatchResourcesRequest{Kind: schema.KindFor[R](), Name: name}
	return Until(ctx, c.Resources.WatchResources, req, func(res *argonv1.WatchResourcesResponse) (bool, error) {
		r, _ := schema.Unwrap(cmp.Or(res.GetResources()...)).(R)
		return check(r)
	})
}
