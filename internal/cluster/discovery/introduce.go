package discovery

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Introducer exchanges addresses with the other servers of the cluster. It does not need the catalog.
// All fields are required. It is safe for concurrent use.
type Introducer struct {
	// Identity returns the current contents of server.json.
	Identity func() identity.Server
	// ClientTLS returns the configuration for a connection to the given server.
	ClientTLS func(serverID string, protocols ...string) *tls.Config
	// RecordedAsConfined reports whether a server's last known record confines it.
	RecordedAsConfined func(serverID string) bool
	// Learn stores an address that a server has proven. byOperator is set if an operator gave it.
	Learn func(news identity.Endpoint, byOperator bool) error
	Log   *slog.Logger
}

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
)

// Introduce hears from a server where it is, and tells it where others may be. who
// is whom the connection's certificate names.
func (i *Introducer) Introduce(who pki.Identity, req *argonv1.IntroduceRequest) (*argonv1.IntroduceResponse, error) {
	id := i.Identity()
	if id.ServerID == "" {
		return nil, identity.ErrUnconfigured
	}
	caller := identity.EndpointFromProto(req.GetSelf())
	if who.Kind != pki.KindServer || who.ID != caller.ServerID || !record.ValidAddress(caller.Address) {
		return nil, fmt.Errorf("server %q at %q: only a server says where it is, and only of itself", caller.ServerID, caller.Address)
	}
	// A confined server does not lead to the catalog. Saving its calls would let it keep mu locked
	// with writes to disk.
	if !who.Confined && !i.RecordedAsConfined(who.ID) {
		if err := i.Learn(caller, false); err != nil {
			return nil, err
		}
	}
	res := &argonv1.IntroduceResponse{Self: id.Self().Proto()}
	for _, w := range i.Identity().Servers {
		res.Others = append(res.Others, w.Proto())
	}
	return res, nil
}

// Meet leads this server to others of its cluster, at the addresses of their APIs,
// and them to it. It fails if one of them does not answer.
func (i *Introducer) Meet(ctx context.Context, addresses []string) ([]*argonv1.ServerEndpoint, error) {
	var met []*argonv1.ServerEndpoint
	for _, address := range addresses {
		res, err := i.introduce(ctx, identity.WithPort(address, identity.DefaultAPIPort), "")
		if err != nil {
			return nil, err
		}
		met = append(met, res.GetSelf())
	}
	return met, nil
}

// introduce tells the server whose API is there where this one is, and takes up
// where it is. serverID is whom it must be; empty: any of this cluster, at an operator's request.
func (i *Introducer) introduce(ctx context.Context, hostPort, serverID string) (*argonv1.IntroduceResponse, error) {
	id := i.Identity()
	if id.ServerID == "" {
		return nil, identity.ErrUnconfigured
	}
	ctx, cancel := context.WithTimeout(ctx, introduceTimeout)
	defer cancel()
	var who pki.Identity
	config := i.ClientTLS(serverID)
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) (err error) {
		if err := verify(state); err != nil {
			return err
		}
		who, err = pki.IdentityOf(state.PeerCertificates[0])
		return err
	}
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	// A redirect to an http URL would leave TLS, and could reach this server's loopback interface.
	direct := &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	c := argonv1connect.NewServerServiceClient(direct, "https://"+hostPort, connect.WithReadMaxBytes(maxIntroduction))
	res, err := c.Introduce(ctx, connect.NewRequest(&argonv1.IntroduceRequest{Self: id.Self().Proto()}))
	if err != nil {
		return nil, introductionError(hostPort, err)
	}
	there := identity.EndpointFromProto(res.Msg.GetSelf())
	// Where it answers is where it is, whatever it calls that itself.
	if there.Address, _, err = net.SplitHostPort(hostPort); err != nil || there.ServerID != who.ID {
		return nil, fmt.Errorf("at %s answers server %s, and says that it is %s", hostPort, who.ID, there.ServerID)
	}
	there.Confined = who.Confined
	return res.Msg, i.Learn(there, serverID == "")
}

func introductionError(hostPort string, err error) error {
	var network *net.OpError
	if errors.As(err, &network) || errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("no server of this cluster answers at %s: check the address, and that `argon server` runs there: %w", hostPort, err)
	}
	return fmt.Errorf("no server of this cluster answers at %s: %w", hostPort, err)
}

// Seek introduces this server to those that it remembers and to those that they
// hint at, until ctx ends.
func (i *Introducer) Seek(ctx context.Context) {
	hints := map[string]identity.Endpoint{}
	for ctx.Err() == nil {
		for _, w := range i.Identity().Servers {
			hints[w.ServerID+w.APIAddress()] = w
		}
		heard := make(chan identity.Endpoint)
		var hearing sync.WaitGroup
		next := map[string]identity.Endpoint{}
		hearing.Go(func() {
			for w := range heard {
				next[w.ServerID+w.APIAddress()] = w
			}
		})
		var calls errgroup.Group
		calls.SetLimit(introduceAtOnce)
		for _, w := range hints {
			calls.Go(func() error {
				if w.ServerID == "" || w.ServerID == i.Identity().ServerID { // A hint must not pass for an operator's request.
					return nil
				}
				res, err := i.introduce(ctx, w.APIAddress(), w.ServerID)
				if err != nil {
					i.Log.Debug("a server was not met", "server", w.Name, "address", w.Address, "err", err)
				}
				for _, other := range res.GetOthers() {
					heard <- identity.EndpointFromProto(other)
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
func (i *Introducer) LeadIntroductions(ctx context.Context, view *catalog.View) error {
	for ctx.Err() == nil {
		st := view.State()
		var calls errgroup.Group
		calls.SetLimit(introduceAtOnce)
		for id, s := range serversOf(st) {
			if id == i.Identity().ServerID || st.Leases.Get(id) != nil {
				continue
			}
			calls.Go(func() error {
				if _, err := i.introduce(ctx, identity.EndpointOf(s).APIAddress(), id); err != nil {
					i.Log.Debug("a lost server was not met", "server", s.GetMeta().GetName(), "err", err)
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
