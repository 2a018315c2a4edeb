package rpc

import (
	"context"
	"slices"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

func (w taskFixture) watchCluster() *connect.ServerStreamForClient[argonv1.WatchClusterResponse] {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	stream, err := w.watch.WatchCluster(ctx, &argonv1.WatchClusterRequest{})
	w.t.Cleanup(cancel)
	w.must(err)
	w.t.Cleanup(func() { _ = stream.Close() })
	return stream
}

func TestWatchClusterSurvivesQuorumLoss(t *testing.T) {
	t.Parallel()
	w := newTaskFixture(t)
	stream := w.watchCluster()
	type response = *argonv1.WatchClusterResponse
	await := func(what string, matches func(response) bool) {
		t.Helper()
		for stream.Receive() {
			if matches(stream.Msg()) {
				return
			}
		}
		t.Fatalf("wait for %s: %v", what, stream.Err())
	}
	await("the initial state", func(r response) bool { return r.GetSynced() && r.GetStatus() != nil })
	m := w.addRunningMachine("web")
	await("the machine", func(r response) bool {
		return slices.ContainsFunc(r.GetObjects(), func(o *argonv1.WatchedObject) bool { return o.GetMachine().GetStatus().GetServerName() == "a" })
	})
	w.etcd.Stop()
	await("the loss of quorum", func(r response) bool { return r.GetStatus().GetState() == argonv1.ClusterState_CLUSTER_STATE_NO_QUORUM })
	await("a heartbeat", func(r response) bool { return proto.Size(r) == 0 })
	w.etcd.Start()
	await("quorum", func(r response) bool { return r.GetStatus().GetState() == argonv1.ClusterState_CLUSTER_STATE_READY })
	w.must(w.store.Machines.Delete(t.Context(), m))
	await("the removal", func(r response) bool { return slices.Contains(r.GetRemovedIds(), m.GetMeta().GetId()) })
	w.must(w.store.Events.Append(t.Context(), &argonv1.Event{Kind: "machine", Message: "removed"}))
	await("the event", func(r response) bool { return len(r.GetEvents()) == 1 })
}

func TestWatchClusterLimitsStreams(t *testing.T) {
	w := newTaskFixture(t)
	for range resource.MaxWatches {
		if stream := w.watchCluster(); !stream.Receive() {
			t.Fatal(stream.Err())
		}
	}
	stream := w.watchCluster()
	stream.Receive()
	wantCode(t, stream.Err(), connect.CodeResourceExhausted, "watch streams")
}
