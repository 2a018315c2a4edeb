package etcd

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// Member is this server's member of one etcd cluster. A server has two: one for the catalog and one
// for app data (see apps.go).
type Member struct {
	log *slog.Logger
	// mu guards only this etcd member. It is a separate lock because stopping etcd is slow.
	mu sync.Mutex
	// data is etcd's data directory, or empty if it is not known yet.
	data string
	// etcd is the running etcd server, or nil if none is running. The id field is the etcd member
	// ID to which the data directory belongs, or 0 if that ID is unknown.
	etcd *Server
	id   uint64
	// trusted lists the IDs of the CAs that etcd was started with.
	trusted []string
	// serving equals etcd, except that it is nil while etcd stops. Lease renewals read it, because a restart holds mu for seconds.
	serving atomic.Pointer[Server]
}

// Init prepares a zero Member for use. data is its data directory, or empty if that is not known yet.
func (s *Member) Init(data string, log *slog.Logger) { s.data, s.log = data, log }

// Start starts etcd. It does not wait for a quorum.
func (s *Member) Start(ctx context.Context, c Config) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.startLocked(ctx, c)
}

// Restart stops etcd and starts it again. It holds the lock throughout, so that callers never see
// etcd as stopped.
func (s *Member) Restart(ctx context.Context, c Config) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopLocked()
	return s.startLocked(ctx, c)
}

// startLocked starts etcd. The caller holds s.mu.
func (s *Member) startLocked(ctx context.Context, c Config) error {
	trusted, err := c.Dir.CAIDs()
	if err != nil {
		return err
	}
	e, err := startEtcd(ctx, c, s.log)
	if err != nil {
		return err
	}
	s.data, s.etcd, s.id, s.trusted = c.Data, e, e.ID(), trusted
	s.serving.Store(e)
	return nil
}

// Stop stops etcd if it is running, and keeps its data.
func (s *Member) Stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopLocked()
}

// stopLocked stops etcd. The caller holds s.mu.
func (s *Member) stopLocked() {
	if s.etcd != nil {
		s.serving.Store(nil)
		s.etcd.close()
		s.etcd = nil
	}
}

// Remove stops etcd and removes its data.
func (s *Member) Remove() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopLocked()
	s.id = 0
	if s.data == "" {
		return nil
	}
	return RemoveData(s.data)
}

// Secret reads a cluster secret from this server's replica of the catalog. It needs no quorum, so
// the value may be stale.
func (s *Member) Secret(ctx context.Context, name string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil, errors.New("this server has no replica of the catalog")
	}
	return catalog.OwnSecret(ctx, s.etcd.Client, name)
}

// TrustedCAs returns the IDs of the CAs that etcd trusts, or nil if etcd is not running.
func (s *Member) TrustedCAs() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil
	}
	return s.trusted
}

// Running reports whether etcd is running.
func (s *Member) Running() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.etcd != nil
}

// Ready returns a channel that is closed when etcd serves clients. It returns nil if etcd is not
// running.
func (s *Member) Ready() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil
	}
	return s.etcd.Embedded.Server.ReadyNotify()
}

// Failed returns a channel that is closed when etcd stops unexpectedly. It returns nil, which
// blocks forever, if etcd is not running.
func (s *Member) Failed() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil
	}
	return s.etcd.failed
}

// ID returns this server's etcd member ID, or 0 if the server is not an etcd member. The result
// "failed" is true if etcd stopped unexpectedly or could not be restarted.
func (s *Member) ID() (id uint64, failed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return s.id, s.id != 0
	}
	return s.id, chans.IsClosed(s.etcd.failed)
}

// Leading returns this server's etcd if it is the Raft leader, and nil otherwise.
func (s *Member) Leading() *Server {
	if e := s.serving.Load(); e != nil && e.isLeader() {
		return e
	}
	return nil
}

// Term returns the Raft term if this server's etcd member is the Raft leader, and 0 otherwise. The
// returned channel is closed when the Raft leader changes. The channel is nil if etcd is not
// running.
func (s *Member) Term() (term uint64, elected <-chan struct{}) {
	e := s.serving.Load()
	if e == nil {
		return 0, nil
	}
	if elected = e.Embedded.Server.LeaderChangedNotify(); e.isLeader() {
		term = e.Embedded.Server.Term()
	}
	return term, elected
}

// Leaderless reports whether etcd runs and has no leader.
func (s *Member) Leaderless() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.etcd != nil && s.etcd.Embedded.Server.Leader() == 0
}

// Inspect calls f with the running etcd, or with nil if none runs. The member is neither started nor
// stopped until f returns. Tests use it.
func (s *Member) Inspect(f func(*Server)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(s.etcd)
}
