package appetcd_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
)

// stalledStream simulates a container that creates watches on the key "k" and then reads no
// responses.
type stalledStream struct {
	grpc.ServerStream
	ctx     context.Context
	watches int
	// resume is closed when the container reads again.
	resume chan struct{}
}

func (s *stalledStream) Context() context.Context { return s.ctx }

func (s *stalledStream) Recv() (*etcdserverpb.WatchRequest, error) {
	if s.watches--; s.watches < 0 {
		<-s.ctx.Done()
		return nil, s.ctx.Err()
	}
	create := &etcdserverpb.WatchCreateRequest{Key: []byte("k"), StartRevision: 1}
	return &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create}}, nil
}

func (s *stalledStream) Send(*etcdserverpb.WatchResponse) error {
	<-s.resume
	return nil
}

// The responses to a stalled stream must count toward the container's backlog limit instead of
// accumulating on a voter.
func TestStalledWatchEndsAtBacklog(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	etcd := catalogtest.Start(t)
	if _, err := open(t, etcd, "p").Put(ctx, "k", strings.Repeat("x", 1<<20)); err != nil {
		t.Fatal(err)
	}
	p, err := appetcd.Open(ctx, etcd, "p")
	if err != nil {
		t.Fatal(err)
	}
	p.Backlog().Add(appetcd.MaxBacklogBytes - 3<<20)
	before := p.Backlog().Load()
	stream := &stalledStream{ctx: ctx, watches: 2, resume: make(chan struct{})}
	var serving sync.WaitGroup
	serving.Go(func() { err = p.Space("s").Services().Watch.Watch(stream) })
	for p.Backlog().Load() < before+2<<20 && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	// Simulate other unread responses that use up the container's backlog limit, so that the next
	// event cannot be queued.
	p.Backlog().Add(3 << 20)
	_, putErr := open(t, etcd, "p").Put(ctx, "k", "x")
	close(stream.resume)
	serving.Wait()
	if putErr != nil || status.Code(err) != codes.ResourceExhausted {
		t.Errorf("put: %v; the stream ended with %v, want ResourceExhausted", putErr, err)
	}
	if got := p.Backlog().Load(); got != appetcd.MaxBacklogBytes {
		t.Errorf("the ended stream still holds %d bytes", got-appetcd.MaxBacklogBytes)
	}
}
