package appetcd

import (
	"context"
	"errors"
	"io"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// watchServer implements etcd's Watch service for one partition of an app's keys (see Space).
type watchServer struct {
	etcdserverpb.UnimplementedWatchServer
	*Space
	upstream etcdserverpb.WatchClient
	// inProcess is set if the client is a clientv3 client in this process. Such a client always
	// reads the stream promptly and buffers the events itself. Its unread events are therefore
	// limited by boundedWatcher instead of by drainedWatch.
	inProcess bool
}

func (w *watchServer) Watch(stream grpc.BidiStreamingServer[etcdserverpb.WatchRequest, etcdserverpb.WatchResponse]) error {
	if !w.budget.watchStreams.TryAdd(1, MaxWatchStreams) {
		return errWatchStreams
	}
	defer w.budget.watchStreams.Add(-1)
	count := newWatchCount(&w.budget.watches, func() int64 { return MaxWatches })
	defer count.close()
	if !w.essential { // Argon's own watches are of few keys.
		count.ranges = &w.budget.watched
	}
	ctx, cancel := requireLeader(stream.Context())
	defer cancel()
	outside, err := w.upstream.Watch(ctx)
	if err != nil {
		return err
	}
	if !w.inProcess {
		drained, stop := drain(outside, cancel, &w.budget.backlog)
		defer stop()
		outside = drained
	}
	translate := func(r *etcdserverpb.WatchRequest) error { return w.translate(r, count) }
	return relay(stream, outside, translate, func(r *etcdserverpb.WatchResponse) {
		count.response(r)
		for _, e := range r.Events {
			w.localize(e.Kv, e.PrevKv)
		}
	})
}

func (w *watchServer) translate(r *etcdserverpb.WatchRequest, count *watchCount) (err error) {
	c := r.GetCreateRequest()
	if c == nil {
		return nil
	}
	if len(c.Key) == 0 {
		c.Key = []byte{0} // etcd accepts an empty key only in watches, and treats it as the key "\x00".
	}
	if c.Key, c.RangeEnd, err = w.interval(c.Key, c.RangeEnd); err == nil {
		count.request(c, w.prefix)
	}
	return err
}

// requireLeader returns the context for a stream to the shared etcd. With this context, the stream
// ends if the etcd member that serves it loses its raft leader. The client then retries on another
// member.
func requireLeader(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithCancel(clientv3.WithRequireLeader(ctx))
}

// relay forwards messages between an app and the shared etcd until either stream ends.
func relay[Q, A any](app grpc.BidiStreamingServer[Q, A], etcd grpc.BidiStreamingClient[Q, A], out func(*Q) error, in func(*A)) error {
	refused := make(chan error, 1)
	// This goroutine outlives relay. Recv returns only when gRPC closes the app's stream.
	go func() {
		defer func() { _ = etcd.CloseSend() }()
		for {
			request, err := app.Recv()
			if err != nil {
				return
			}
			if err := out(request); err != nil {
				refused <- err
				return
			}
			if etcd.Send(request) != nil {
				return // etcd.Recv below returns the cause.
			}
		}
	}()
	for {
		answer, err := etcd.Recv()
		if err != nil {
			select {
			case err := <-refused:
				return err
			default:
				return streamError(app.Context(), err)
			}
		}
		in(answer)
		if err := app.Send(answer); err != nil {
			return err
		}
	}
}

// streamError takes the error that ended a stream to etcd, and returns the error to send to the
// app. It replaces ErrNoLeader with Unavailable, because clients retry on Unavailable but some do
// not retry on ErrNoLeader. A client that set etcd's require-leader option still receives
// ErrNoLeader.
func streamError(ctx context.Context, err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	asked, _ := metadata.FromIncomingContext(ctx)
	if errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader) && len(asked.Get(rpctypes.MetadataRequireLeaderKey)) == 0 {
		return status.Error(codes.Unavailable, "app etcd is temporarily unavailable")
	}
	return err
}
