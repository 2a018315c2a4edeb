package cluster

import (
	"context"
	"errors"
	"log/slog"
	"sync"

	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"

	"github.com/argon-cluster/argon/internal/catalog"
)

// seat is this server's place among the members of one etcd. There are two: the one that
// keeps the catalog, and the one that keeps what programs do (keys.go).
type seat struct {
	log *slog.Logger
	// Its own lock, since stopping takes time.
	mu sync.Mutex
	// data is the directory of etcd's data; empty: not known, there was none yet.
	data string
	// etcd is nil where none runs. id is the member whose data there is, 0 if that is not
	// known.
	etcd *etcdServer
	id   uint64
	// trusted are the authorities that etcd was started with, by their short names.
	trusted []string
}

func (s *seat) start(ctx context.Context, c etcdConfig) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.begin(ctx, c)
}

// restart has no moment in which others see that etcd does not run.
func (s *seat) restart(ctx context.Context, c etcdConfig) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end()
	return s.begin(ctx, c)
}

// begin needs mu held.
func (s *seat) begin(ctx context.Context, c etcdConfig) error {
	trusted, err := c.dir.cas()
	if err != nil {
		return err
	}
	e, err := startEtcd(ctx, c, s.log)
	if err != nil {
		return err
	}
	s.data, s.etcd, s.id, s.trusted = c.data, e, e.id(), trusted
	return nil
}

func (s *seat) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end()
}

// end needs mu held.
func (s *seat) end() {
	if s.etcd != nil {
		s.etcd.close()
		s.etcd = nil
	}
}

// forget stops etcd and removes its data.
func (s *seat) forget() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end()
	s.id = 0
	if s.data == "" {
		return nil
	}
	return removeEtcd(s.data)
}

// secret reads one of the cluster's secrets in this server's own copy of the catalog, which
// may be behind. It needs no majority.
func (s *seat) secret(ctx context.Context, name string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil || isClosed(s.etcd.etcd.Server.StoppingNotify()) { // etcd panics when it is read after its end
		return nil, errors.New("this server keeps no copy of the catalog")
	}
	own := v3client.New(s.etcd.etcd.Server)
	value, err := catalog.OwnSecret(ctx, own, name)
	_ = own.Close() // it has no connection
	return value, err
}

// trusts are the authorities that etcd does; nil: none runs.
func (s *seat) trusts() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil
	}
	return s.trusted
}

// runs reports whether etcd does.
func (s *seat) runs() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.etcd != nil
}

// ready is closed when etcd serves clients; nil while there is none.
func (s *seat) ready() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil
	}
	return s.etcd.etcd.Server.ReadyNotify()
}

// failed is closed when etcd has ended by itself; nil, which blocks for ever, while there
// is none.
func (s *seat) failed() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return nil
	}
	return s.etcd.failed
}

// member returns which member of etcd this server is, 0 for none, and whether it does not
// run: it has ended by itself, or could not be started again.
func (s *seat) member() (id uint64, failed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return s.id, s.id != 0
	}
	return s.id, isClosed(s.etcd.failed)
}

// leading is this server's etcd while it leads the others; nil otherwise.
func (s *seat) leading() *etcdServer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil || !s.etcd.leads() {
		return nil
	}
	return s.etcd
}

// term is raft's while this server's etcd leads the others, and 0 otherwise. elected is closed when they
// have another leader; nil while no etcd runs.
func (s *seat) term() (term uint64, elected <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.etcd == nil {
		return 0, nil
	}
	if elected = s.etcd.etcd.Server.LeaderChangedNotify(); s.etcd.leads() {
		term = s.etcd.etcd.Server.Term()
	}
	return term, elected
}

// alone reports whether etcd runs and has no leader.
func (s *seat) alone() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.etcd != nil && s.etcd.etcd.Server.Leader() == 0
}
