package daemon

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/agent/lastknown"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// lastKnownDelay is how long a daemon waits for quorum before it serves the last known state. An
// ordinary restart is faster, and so does not accept connections only to close them again.
const lastKnownDelay = 2 * time.Second

// startMember waits for quorum and opens the catalog. Meanwhile it runs the network services from the
// previous daemon's snapshot.
func (s *server) startMember(ctx context.Context, data net.Listener) error {
	var serving sync.WaitGroup
	defer serving.Wait()
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	serving.Go(func() {
		if err := s.serveLastKnown(waiting, data); err != nil {
			s.Log.Warn("failed to serve the last known state", "err", err)
		}
	})
	return s.await(ctx, func() error { return s.member.Start(ctx) })
}

func (s *server) serveLastKnown(ctx context.Context, data net.Listener) error {
	if s.startID == "" || backoff.Sleep(ctx, lastKnownDelay) != nil {
		return nil // Without a supervisor, no guest outlives the daemon.
	}
	snapshot, err := lastknown.Load(s.paths.lastKnown(), s.startID)
	if snapshot == nil {
		return err
	}
	s.Log.Warn("no quorum; serving DHCP, DNS and published ports from the last known state")
	return snapshot.Serve(ctx, lastknown.Options{
		Member: s.member, Address: s.enrollment.Address(), Data: data, Sockets: s.sockets, Log: s.Log,
		ListenData: func(address string) (net.Listener, error) { return listenTCP(ctx, "data", address, s.DataPort) },
	})
}

// keepLastKnown keeps the snapshot for the next daemon up to date until ctx is done. The view must be
// loaded.
func (s *server) keepLastKnown(ctx context.Context, m *components) error {
	lastknown.Keep(ctx, s.paths.lastKnown(), func() *lastknown.Snapshot {
		return lastknown.Take(s.startID, m.view.State(), m.networks.Served(), m.guestPorts.Backends())
	}, s.Log)
	return nil
}
