package access

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"
)

const (
	// logBytesPerEntry limits the average size of the entries in the app etcd's raft log.
	logBytesPerEntry = 64 << 10
	// paddingKey never exists, so deleting it takes a log entry but creates no revision.
	paddingKey = "padding"
)

// padLog appends one empty entry to the raft log for each logBytesPerEntry of a request. Every
// member keeps the last CatchUpEntries in memory whatever their size, so large requests would
// otherwise hold gigabytes (docs/decisions/0069). It must run before the request, which a client
// can cancel after it has been proposed.
func padLog(ctx context.Context, server *etcdserver.EtcdServer, request any) error {
	message, _ := request.(proto.Message)
	var proposals errgroup.Group // concurrent proposals share one write to disk
	for range proto.Size(message) / logBytesPerEntry {
		proposals.Go(func() error {
			_, err := v3rpc.NewKVServer(server).DeleteRange(ctx, &etcdserverpb.DeleteRangeRequest{Key: []byte(paddingKey)})
			return err
		})
	}
	return proposals.Wait()
}
