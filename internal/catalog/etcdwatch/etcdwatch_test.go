package etcdwatch

import (
	"context"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"
)

// rejectingServer rejects every watch. If it is stopping, it then ends the stream.
type rejectingServer struct {
	etcdserverpb.UnimplementedWatchServer
	stopping bool
}

func (s rejectingServer) Watch(stream etcdserverpb.Watch_WatchServer) error {
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
		err := stream.Send(&etcdserverpb.WatchResponse{
			Header: &etcdserverpb.ResponseHeader{}, WatchId: clientv3.InvalidWatchID, Created: true, Canceled: true, CancelReason: "no room",
		})
		if err != nil || s.stopping {
			return rpctypes.ErrGRPCWatchCanceled
		}
	}
}

func newWatcher(t *testing.T, s rejectingServer) clientv3.Watcher {
	return New(adapter.WatchServerToWatchClient(s), clientv3.NewCtxClient(t.Context()))
}

// The test has many rounds, because the client chooses among ready channels at random.
func TestRejectionByStoppingMember(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range 2000 {
		watcher := newWatcher(t, rejectingServer{stopping: true})
		if <-watcher.Watch(ctx, "key"); ctx.Err() != nil {
			t.Fatal("the client has deadlocked")
		}
		watcher.Close()
	}
}

func TestRejectionKeepsItsReason(t *testing.T) {
	watcher := newWatcher(t, rejectingServer{})
	defer watcher.Close()
	watch := watcher.Watch(t.Context(), "key")
	if r := WithReason(<-watch); r.Err() == nil || !strings.Contains(r.Err().Error(), "no room") {
		t.Errorf("got the error %v, want the server's reason", r.Err())
	}
	if r, open := <-watch; open {
		t.Errorf("got %v after the rejection", r)
	}
}
