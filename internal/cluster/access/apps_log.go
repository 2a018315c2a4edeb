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
	// paddingKey is a key that never exists. Deleting it therefore adds an entry to the raft log
	// without creating a revision.
	paddingKey = "padding"
)

// padLog appends one no-op entry to the raft log for every logBytesPerEntry bytes of a request.
// Every etcd member keeps a fixed number of recent entries (CatchUpEntries) in memory, regardless
// of their size. Without padding, a series of large requests would therefore occupy gigabytes of
// memory (docs/decisions/0069).
//
// padLog must run before the request is executed, because a client can cancel a request that has
// already been proposed to raft.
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
