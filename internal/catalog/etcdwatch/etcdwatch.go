// Package etcdwatch builds etcd watchers that cannot deadlock when a watch is rejected. It holds only that workaround.
//
// etcd's client (3.7) drops a rejected watch from its lists before the watch's goroutine has ended. If the stream ends in
// between, the client waits for that goroutine forever, and Watch and Close block. A stopping member causes exactly this: it
// rejects the watch and then ends the stream. The watchers of this package therefore show the client a watch that is
// created and then fails. The only failure that the client passes on is a compaction, so the rejection poses as one.
package etcdwatch

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// rejected is the CompactRevision that marks a rejection. No real revision is negative.
const rejected = -1

// New is like clientv3.NewWatchFromWatchClient, except that a rejected watch fails with rpctypes.ErrCompacted. See WithReason.
func New(remote etcdserverpb.WatchClient, cli *clientv3.Client) clientv3.Watcher {
	return clientv3.NewWatchFromWatchClient(client{remote}, cli)
}

// WithReason makes the Err method of a rejected watch's response return the real reason. It changes no other response.
func WithReason(r clientv3.WatchResponse) clientv3.WatchResponse {
	if r.CompactRevision == rejected {
		r.CompactRevision = 0
	}
	return r
}

type client struct{ etcdserverpb.WatchClient }

// Watch implements etcdserverpb.WatchClient.
func (c client) Watch(ctx context.Context, options ...grpc.CallOption) (etcdserverpb.Watch_WatchClient, error) {
	s, err := c.WatchClient.Watch(ctx, options...)
	if err != nil {
		return nil, err
	}
	return &stream{Watch_WatchClient: s, lastID: clientv3.InvalidWatchID}, nil
}

type stream struct {
	etcdserverpb.Watch_WatchClient
	// lastID is the ID of the last rejected watch. It counts down, because etcd's own IDs count up from 0.
	lastID int64
	// failure is the response that Recv returns next, or nil.
	failure *etcdserverpb.WatchResponse
}

// Recv splits a rejection into two responses.
func (s *stream) Recv() (*etcdserverpb.WatchResponse, error) {
	if failure := s.failure; failure != nil {
		s.failure = nil
		return failure, nil
	}
	r, err := s.Watch_WatchClient.Recv()
	if !r.GetCreated() || !r.GetCanceled() {
		return r, err
	}
	s.lastID--
	s.failure = &etcdserverpb.WatchResponse{
		Header: r.GetHeader(), WatchId: s.lastID, Canceled: true, CancelReason: r.GetCancelReason(), CompactRevision: rejected,
	}
	return &etcdserverpb.WatchResponse{Header: r.GetHeader(), WatchId: s.lastID, Created: true}, nil
}
