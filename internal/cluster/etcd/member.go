package etcd

import (
	"context"
	"errors"
	"log/slog"
	"sync"

	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
)

// Member is this server's place among the members of one etcd. There are two: the one that
// keeps the catalog, and the one that keeps what programs do (apps.go).
type Member struct {
	log *slog.Logger
	// Its own lock, since stopping takes time.
	mu sync.Mutex
	// data is the directory of etcd's data; empty: not known, there was none yet.
	data string
	// etcd is nil where none runs. id is the member whose data there is, 0 if that is not
	// known.
	etcd *Server
	id   uint64
	// trusted are the authorities that etcd was started with, by their short names.
	trusted []string
}

// Init prepares a zero Member for use. data is its data directory, or empty if that is not known yet.
func (s *Member) Init(data string, log *slog.Logger) { s.data, s.log = data, log }

// Start starts etcd. It does not wait for a quorum.
func (s *Member) Start(ctx context.Context, c Config) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.begin(ctx, c)
}

// Restart has no moment in which others see that etcd does not run.
func (s *Member) Restart(ctx context.Context, c Config) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end()
	return s.begin(ctx, c)
}

// begin needs mu held.
func (s *Member) begin(ctx context.Context, c Config) error {
	trusted, err := c.Dir.CAIDs()
	if err != nil {
		return err
	}
	e, err := startEtcd(ctx, c, s.log)
	if err != nil {
		return err
	}
	s.data, s.etcd, s.id, s.trusted = c.Data, e, e.ID(), trusted
	return nil
}

// Stop stops etcd if it is running, and keeps its data.
func (s *Member) Stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end()
}

// end needs mu held.
func (s *Member) end() {
	if s.etcd != nil {
		s.etcd.close()
		s.etcd = nil
	}
}

// Remove stops etcd and removes its data.
func (s *Member) Remove() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end()
	s.id = 0
	if s.data == "" {
		return nil
	}
	return RemoveData(s.data)
}

// Secret reads one of the cluster's secrets in this server's own copy of the catalog, which
// may be behind. It needs no majority.
func (s *Member) Secret(ctx context.Context, name string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil || loop.IsClosed(s.etcd.Embedded.Server.StoppingNotify()) { // etcd panics when it is read after its end
		return nil, errors.New("this server keeps no copy of the catalog")
	}
	own := v3client.New(s.etcd.Embedded.Server)
	value, err := catalog.OwnSecret(ctx, own, name)
	_ = own.Close() // it has no connection
	return value, err
}

// TrustedCAs are the authorities that etcd does; nil: none runs.
func (s *Member) TrustedCAs() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil
	}
	return s.trusted
}

// Running reports whether etcd does.
func (s *Member) Running() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.etcd != nil
}

// Ready is closed when etcd serves clients; nil while there is none.
func (s *Member) Ready() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil
	}
	return s.etcd.Embedded.Server.ReadyNotify()
}

// Failed is closed when etcd has ended by itself; nil, which blocks for ever, while there
// is none.
func (s *Member) Failed() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil
	}
	return s.etcd.failed
}

// ID returns which member of etcd this server is, 0 for none, and whether it does not
// run: it has ended by itself, or could not be started again.
func (s *Member) ID() (id uint64, failed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return s.id, s.id != 0
	}
	return s.id, loop.IsClosed(s.etcd.failed)
}

// Leading is this server's etcd while it leads the others; nil otherwise.
func (s *Member) Leading() *Server {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil || !s.etcd.leads() {
		return nil
	}
	return s.etcd
}

// Term is raft's while this server's etcd leads the others, and 0 otherwise. elected is closed when they
// have another leader; nil while no etcd runs.
func (s *Member) Term() (term uint64, elected <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return 0, nil
	}
	if elected = s.etcd.Embedded.Server.LeaderChangedNotify(); s.etcd.leads() {
		term = s.etcd.Embedded.Server.Term()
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
