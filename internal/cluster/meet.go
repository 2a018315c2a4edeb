package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file lets servers find each other where the records can't help: they have
// moved, and who would have to be told can't be reached. A server believes where
// another one is only from that one itself, by its certificate: it answers there,
// or it calls and says so. What third ones say are hints of where to look.

const (
	// introduceTimeout bounds one introduction.
	introduceTimeout = 3 * time.Second
	// seekPause is between two rounds of them while the catalog can't be reached,
	// introducePause between those of the leader to servers that are lost.
	seekPause      = time.Second
	introducePause = 5 * time.Second
	// introduceAtOnce bounds how many are under way.
	introduceAtOnce = 8
	// maxIntroduction bounds a response after decompression, in bytes. A confined server may send it.
	maxIntroduction = 1 << 20
	// maxIntroducedName bounds the name that a server gives itself, in bytes.
	maxIntroducedName = 253
)

// remember keeps where the servers are for when the catalog can't be read.
func (m *Member) remember(servers []endpoint) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.identity == nil {
		return nil
	}
	return m.rememberLocked(servers)
}

func (m *Member) rememberLocked(servers []endpoint) error {
	endpoints := endpointsOf(servers)
	if slices.Equal(endpoints, m.identity.Endpoints) && slices.Equal(servers, m.identity.Servers) {
		return nil
	}
	changed := *m.identity
	changed.Endpoints, changed.Servers = endpoints, servers
	if err := m.dir.saveIdentity(&changed); err != nil {
		return err
	}
	m.identity = &changed
	return nil
}

// recordedAsConfined reports whether a server was confined when this one last read its record.
// A server that has lost the vote role can still present its earlier certificate.
func (m *Member) recordedAsConfined(serverID string) bool {
	for _, w := range m.about().Servers {
		if w.ServerID == serverID {
			return w.Confined
		}
	}
	st := m.confinement.state()
	return st != nil && record.Confined(st.Servers.Get(serverID))
}

// learn takes up where a server has shown that it is. If an operator has named the server, its
// certificate alone decides whether it is confined: it may have been given the vote role while
// this server was off.
func (m *Member) learn(news endpoint, byOperator bool) error {
	if len(news.Name) > maxIntroducedName {
		return fmt.Errorf("server %s has a name of %d bytes (limit %d)", news.ServerID, len(news.Name), maxIntroducedName)
	}
	news.Confined = news.Confined || !byOperator && m.recordedAsConfined(news.ServerID)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.identity == nil || news.ServerID == m.identity.ServerID {
		return nil
	}
	all, changed := learned(m.identity.Servers, news)
	if !changed {
		return nil
	}
	if err := m.rememberLocked(all); err != nil {
		return err
	}
	m.opts.Log.Info("a server of this cluster has shown where it is", "server", news.Name, "address", news.Address)
	if news.Confined {
		return nil // It is not an etcd endpoint, so there is nothing to reconnect to.
	}
	if m.parts != nil {
		m.parts.client.SetEndpoints(m.endpointsLocked()...)
	}
	if m.learnedNews != nil {
		close(m.learnedNews)
		m.learnedNews = nil
	}
	return nil
}

// endpointsLocked are where this server looks for etcd: at those that it
// remembers, and at itself if it runs one. It needs mu held.
func (m *Member) endpointsLocked() []string {
	all := slices.Clone(m.identity.Endpoints)
	if own := urlString(m.identity.Address, m.identity.Ports.Etcd); m.RunsEtcd() && !slices.Contains(all, own) {
		all = append(all, own)
	}
	return all
}

// whenLearned is closed when another server is known to be elsewhere.
func (m *Member) whenLearned() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.learnedNews == nil {
		m.learnedNews = make(chan struct{})
	}
	return m.learnedNews
}

// self is what this server says of itself.
func (id *identity) self() endpoint {
	return endpoint{ServerID: id.ServerID, Name: id.ServerName, Address: id.Address, Ports: id.Ports}
}

// Introduce hears from a server where it is, and tells it where others may be. who
// is whom the connection's certificate names.
func (m *Member) Introduce(who Identity, req *argonv1.IntroduceRequest) (*argonv1.IntroduceResponse, error) {
	id := m.about()
	if id.ServerID == "" {
		return nil, ErrUnconfigured
	}
	caller := endpointFrom(req.GetSelf())
	if who.Kind != KindServer || who.ID != caller.ServerID || !record.ValidAddress(caller.Address) {
		return nil, fmt.Errorf("server %q at %q: only a server says where it is, and only of itself", caller.ServerID, caller.Address)
	}
	// A confined server does not lead to the catalog. Saving its calls would let it keep mu locked
	// with writes to disk.
	if !who.Confined && !m.recordedAsConfined(who.ID) {
		if err := m.learn(caller, false); err != nil {
			return nil, err
		}
	}
	res := &argonv1.IntroduceResponse{Self: id.self().proto()}
	for _, w := range m.about().Servers {
		res.Others = append(res.Others, w.proto())
	}
	return res, nil
}

// Meet leads this server to others of its cluster, at the addresses of their APIs,
// and them to it. It fails if one of them does not answer.
func (m *Member) Meet(ctx context.Context, addresses []string) ([]*argonv1.ServerEndpoint, error) {
	var met []*argonv1.ServerEndpoint
	for _, address := range addresses {
		res, err := m.introduce(ctx, withPort(address, DefaultAPIPort), "")
		if err != nil {
			return nil, err
		}
		met = append(met, res.GetSelf())
	}
	return met, nil
}

// introduce tells the server whose API is there where this one is, and takes up
// where it is. serverID is whom it must be; empty: any of this cluster, at an operator's request.
func (m *Member) introduce(ctx context.Context, hostPort, serverID string) (*argonv1.IntroduceResponse, error) {
	id := m.about()
	if id.ServerID == "" {
		return nil, ErrUnconfigured
	}
	ctx, cancel := context.WithTimeout(ctx, introduceTimeout)
	defer cancel()
	var who Identity
	config := m.ClientTLS(serverID)
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) (err error) {
		if err := verify(state); err != nil {
			return err
		}
		who, err = identityOf(state.PeerCertificates[0])
		return err
	}
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	// A redirect to an http URL would leave TLS, and could reach this server's loopback interface.
	direct := &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	c := argonv1connect.NewServerServiceClient(direct, "https://"+hostPort, connect.WithReadMaxBytes(maxIntroduction))
	res, err := c.Introduce(ctx, connect.NewRequest(&argonv1.IntroduceRequest{Self: id.self().proto()}))
	if err != nil {
		return nil, introductionError(hostPort, err)
	}
	there := endpointFrom(res.Msg.GetSelf())
	// Where it answers is where it is, whatever it calls that itself.
	if there.Address, _, err = net.SplitHostPort(hostPort); err != nil || there.ServerID != who.ID {
		return nil, fmt.Errorf("at %s answers server %s, and says that it is %s", hostPort, who.ID, there.ServerID)
	}
	there.Confined = who.Confined
	return res.Msg, m.learn(there, serverID == "")
}

func introductionError(hostPort string, err error) error {
	var network *net.OpError
	if errors.As(err, &network) || errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("no server of this cluster answers at %s: check the address, and that `argon server` runs there: %w", hostPort, err)
	}
	return fmt.Errorf("no server of this cluster answers at %s: %w", hostPort, err)
}

func (w endpoint) api() string { return net.JoinHostPort(w.Address, strconv.Itoa(w.Ports.API)) }

// seek introduces this server to those that it remembers and to those that they
// hint at, until ctx ends.
func (m *Member) seek(ctx context.Context) {
	hints := map[string]endpoint{}
	for ctx.Err() == nil {
		for _, w := range m.about().Servers {
			hints[w.ServerID+w.api()] = w
		}
		heard := make(chan endpoint)
		var hearing sync.WaitGroup
		next := map[string]endpoint{}
		hearing.Go(func() {
			for w := range heard {
				next[w.ServerID+w.api()] = w
			}
		})
		var calls errgroup.Group
		calls.SetLimit(introduceAtOnce)
		for _, w := range hints {
			calls.Go(func() error {
				if w.ServerID == "" || w.ServerID == m.ID() { // A hint must not pass for an operator's request.
					return nil
				}
				res, err := m.introduce(ctx, w.api(), w.ServerID)
				if err != nil {
					m.opts.Log.Debug("a server was not met", "server", w.Name, "address", w.Address, "err", err)
				}
				for _, other := range res.GetOthers() {
					heard <- endpointFrom(other)
				}
				return nil
			})
		}
		_ = calls.Wait()
		close(heard)
		hearing.Wait()
		hints = next
		_ = backoff.Sleep(ctx, seekPause)
	}
}

// LeadIntroductions introduces this server to those that are lost, until ctx ends:
// they may not find the catalog because its voters have moved. The leader runs it.
func (m *Member) LeadIntroductions(ctx context.Context, view *catalog.View) error {
	for ctx.Err() == nil {
		st := view.State()
		var calls errgroup.Group
		calls.SetLimit(introduceAtOnce)
		for id, s := range serversOf(st) {
			if id == m.ID() || st.Leases.Get(id) != nil {
				continue
			}
			calls.Go(func() error {
				if _, err := m.introduce(ctx, endpointOf(s).api(), id); err != nil {
					m.opts.Log.Debug("a lost server was not met", "server", s.GetMeta().GetName(), "err", err)
				}
				return nil
			})
		}
		_ = calls.Wait()
		_ = backoff.Sleep(ctx, introducePause)
	}
	return nil
}

func serversOf(st *catalog.State) iter.Seq2[string, *argonv1.Server] {
	if st == nil {
		st = &catalog.State{}
	}
	return st.Servers.All()
}
