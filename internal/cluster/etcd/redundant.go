package etcd

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"reflect"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver"

	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file lets an etcd member use the data network as well as the main one (docs/decisions/0084).
// The member list has only main addresses. etcd accepts several peer URLs, but needs longer than a
// lease to give up on one whose packets are dropped.

// peerProbeInterval is how often the addresses of other members are probed.
const peerProbeInterval = 200 * time.Millisecond

// useDataNetwork serves both of etcd's ports on this server's data address, and fails connections
// to the other members over between their addresses, until ctx is done. The ready channel
// is closed once etcd is ready to serve clients.
func (s *Server) useDataNetwork(ctx context.Context, c Config, ready <-chan struct{}, log *slog.Logger) error {
	transports, err := peerTransports(s.Embedded.Server)
	if err != nil {
		return err
	}
	for _, t := range transports {
		redundant := newRedundantTransport(t, c.Paths, s.Embedded.Server.Cfg.PeerDialTimeout())
		t.RegisterProtocol("https", redundant) // Unlike setting a field, this is safe while t is in use.
		s.background.Go(func() {
			<-s.Embedded.Server.StopNotify()
			redundant.CloseIdleConnections()
		})
	}
	s.background.Go(func() { c.Paths.Serve(ctx, c.Ports.Peer, s.peers.serve) })
	s.background.Go(func() { s.probePeers(ctx, c.Paths, log) })
	s.background.Go(func() {
		select {
		case <-ready:
			// Both addresses share one server, and with it the access policy and the limits.
			c.Paths.Serve(ctx, c.Ports.Etcd, func(ln net.Listener) { _ = s.clients.Load().Serve(ln) })
		case <-ctx.Done():
		}
	})
	return nil
}

// peerTransports returns the HTTP transports with which etcd reaches the other members: for
// forwarded lease renewals, for Raft streams, and for other Raft messages and snapshots. etcd has
// no option for their dialer, so they are read from unexported fields, which etcd sets once at
// startup. If a new version of etcd renames a field, no member starts, and every test shows it.
func peerTransports(server *etcdserver.EtcdServer) ([]*http.Transport, error) {
	var all []*http.Transport
	for _, path := range [][]string{{"peerRt"}, {"r", "transport", "streamRt"}, {"r", "transport", "pipelineRt"}} {
		v := reflect.ValueOf(server)
		for _, name := range path {
			if v = indirect(v); v.Kind() == reflect.Struct {
				v = v.FieldByName(name)
			}
		}
		if v = indirect(v); !v.CanAddr() || v.Type() != reflect.TypeFor[http.Transport]() {
			return nil, fmt.Errorf("etcd server has no HTTP transport in field %v", path)
		}
		all = append(all, (*http.Transport)(v.Addr().UnsafePointer()))
	}
	return all, nil
}

// indirect follows interfaces and pointers to the value that they hold.
func indirect(v reflect.Value) reflect.Value {
	for v.Kind() == reflect.Interface || v.Kind() == reflect.Pointer {
		v = v.Elem()
	}
	return v
}

// redundantTransport sends etcd's requests to members that have a data address. It leaves all other
// requests to etcd's own transport.
type redundantTransport struct {
	*http.Transport
	paths *multipath.Monitor
}

func newRedundantTransport(original *http.Transport, paths *multipath.Monitor, dialTimeout time.Duration) redundantTransport {
	t := original.Clone()
	t.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		return paths.Dial(ctx, address, "")
	}
	return redundantTransport{t, paths}
}

// RoundTrip implements http.RoundTripper.
func (t redundantTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if t.paths.Alternate(req.URL.Host) == "" {
		return nil, http.ErrSkipAltProtocol
	}
	return t.Transport.RoundTrip(req)
}

// probePeers has the addresses of the other members probed until ctx is done. Raft streams need
// that, because their dialing side only receives.
func (s *Server) probePeers(ctx context.Context, paths *multipath.Monitor, log *slog.Logger) {
	errLog := loop.ErrorLog{Log: log, Message: "failed to close etcd peer streams on an unreachable address"}
	failed := map[string]bool{}
	for ctx.Err() == nil {
		changed, wait := paths.Changed(), streamCheckInterval // The member list may change too.
		members, leader := s.Embedded.Server.Cluster().Members(), s.Embedded.Server.Leader()
		for _, m := range members {
			u, err := url.Parse(m.PeerURLs[0])
			if err != nil || uint64(m.ID) == s.ID() {
				continue
			}
			other := paths.Alternate(u.Host)
			if other == "" {
				continue
			}
			wait = peerProbeInterval
			if leader == 0 || leader == m.ID || s.isLeader() { // Followers exchange no messages.
				paths.Suspect(u.Host, other)
			}
			was := failed[u.Host]
			if failed[u.Host] = paths.Failed(u.Host, other); failed[u.Host] && !was {
				// The monitor does not know the streams that etcd's own transport opened, at
				// startup or before the member had a data address.
				errLog.Report(ctx, closeStreams(members, multipath.Quiet))
			}
		}
		select {
		case <-time.After(backoff.UntilNextTick(wait)):
		case <-changed:
		case <-ctx.Done():
		}
	}
}
