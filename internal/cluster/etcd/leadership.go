package etcd

import (
	"context"
	"errors"
	"fmt"

	etcderrors "go.etcd.io/etcd/server/v3/etcdserver/errors"

	"github.com/argon-cluster/argon/internal/host/chans"
)

// Leadership is one uninterrupted period in which a member is the Raft leader. It is safe for concurrent use.
type Leadership struct {
	*Server
	// Ended is closed when the leader changes. It stays open if the member stops.
	Ended <-chan struct{}
}

// Leadership returns the member's present leadership, or nil if it does not lead.
func (s *Member) Leadership() *Leadership {
	e := s.serving.Load()
	if e == nil {
		return nil
	}
	if ended := e.Embedded.Server.LeaderChangedNotify(); e.isLeader() {
		return &Leadership{e, ended}
	}
	return nil
}

// errDeposed is returned by Confirm.
var errDeposed = errors.New("this member is no longer the etcd leader")

// Confirm returns nil if no successor had been elected when it was called. It makes a round trip to a quorum, and returns the term.
func (l *Leadership) Confirm(ctx context.Context) (term uint64, _ error) {
	if !l.isLeader() {
		return 0, errDeposed
	}
	err := l.Embedded.Server.LinearizableReadNotify(ctx)
	if errors.Is(err, etcderrors.ErrLeaderChanged) { // The read has joined one that preceded this member's election.
		err = l.Embedded.Server.LinearizableReadNotify(ctx)
	}
	if err != nil {
		return 0, fmt.Errorf("confirm the etcd leader: %w", err)
	}
	// A follower's read succeeds too, and its applied term can lag.
	if term = l.Embedded.Server.Term(); !l.isLeader() || chans.IsClosed(l.Ended) {
		return 0, errDeposed
	}
	return term, nil
}

// Run calls f with a context that ends with the leadership, and waits for it. etcd keeps its database open until f has returned.
// f is not called if etcd is stopping.
func (l *Leadership) Run(ctx context.Context, f func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	done, server := make(chan struct{}), l.Embedded.Server
	server.GoAttach(func() { defer close(done); f(ctx) })
	select {
	case <-done:
	case <-l.Ended:
	case <-server.StoppingNotify():
	}
	cancel()
	select {
	case <-done:
	case <-server.StopNotify():
	}
}
