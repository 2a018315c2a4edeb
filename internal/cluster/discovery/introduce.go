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

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/protolimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Introducer exchanges addresses with the other servers of the cluster. It does not need the catalog.
// All fields are required. It is safe for concurrent use.
type Introducer struct {
	// Identity returns the current contents of server.json.
	Identity func() identity.Server
	// ClientTLS returns the configuration for a connection to the given server.
	ClientTLS func(serverID string, protocols ...string) *tls.Config
	// RecordedAsConfined reports whether a server was confined according to its last known catalog
	// record.
	RecordedAsConfined func(serverID string) bool
	// Learn stores another server's address, after that server has authenticated itself. byOperator
	// is set if an operator supplied the address.
	Learn func(news identity.Endpoint, byOperator bool) error
	Log   *slog.Logger
}

// This file lets servers find each other after their addresses have changed, even while the catalog
// is unreachable. Two servers exchange addresses with the Introduce RPC.
//
// A server trusts a peer's address only if the peer itself confirms it, authenticated by its
// certificate. The peer does so either by answering at that address, or by calling and announcing
// the address. An address that a third server reports is only a candidate to try.

const (
	// introduceTimeout bounds one Introduce RPC, including connection setup.
	introduceTimeout = 3 * time.Second
	// seekInterval is the delay between rounds of Introduce calls while the catalog is unreachable.
	// introduceInterval is the corresponding delay on the leader, which calls the servers that have
	// no lease.
	seekInterval      = time.Second
	introduceInterval = 5 * time.Second
	// maxConcurrentIntroductions limits the Introduce calls in flight.
	maxConcurrentIntroductions = 8
	// maxIntroduction limits the size in bytes of an Introduce response after decompression,
	// because the response may come from a confined server.
	maxIntroduction = 1 << 20
)

// Introduce records the calling server's address, and returns the server addresses that this server
// knows. The "who" argument is the identity in the caller's certificate.
func (i *Introducer) Introduce(who pki.Identity, req *peerv1.IntroduceRequest) (*peerv1.IntroduceResponse, error) {
	id := i.Identity()
	if id.ServerID == "" {
		return nil, identity.ErrUnconfigured
	}
	caller := identity.EndpointFromProto(req.GetSelf())
	if who.Kind != pki.KindServer || who.ID != caller.ServerID || !record.ValidAddress(caller.Address) {
		return nil, fmt.Errorf("invalid address announcement for server %q at %q: a server may announce only its own valid address",
			caller.ServerID, caller.Address)
	}
	// Do not save the address of a confined server. The address is of no use, because the catalog
	// cannot be reached through such a server. Saving it would also let that server force repeated
	// disk writes, each of which holds the cluster.Member's lock.
	if !who.Confined && !i.RecordedAsConfined(who.ID) {
		if err := i.Learn(caller, false); err != nil {
			return nil, err
		}
	}
	res := &peerv1.IntroduceResponse{Self: id.Self().Proto()}
	for _, w := range i.Identity().Servers {
		res.Others = append(res.Others, w.Proto())
	}
	return res, nil
}

// Meet exchanges addresses with the servers at the given API addresses. It fails if any of them
// does not respond.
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

// introduce announces this server's address to the server at hostPort, and records that server's
// address. serverID is the expected peer. It is empty for an operator's request, which accepts any
// server of this cluster.
func (i *Introducer) introduce(ctx context.Context, hostPort, serverID string) (*peerv1.IntroduceResponse, error) {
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
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true, MaxResponseHeaderBytes: maxIntroduction}
	defer transport.CloseIdleConnections()
	// Do not follow redirects. A redirect to an http URL would bypass TLS, and could reach this
	// server's loopback interface.
	direct := &http.Client{
		Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	c := peerv1connect.NewPeerServiceClient(direct, "https://"+hostPort,
		connect.WithReadMaxBytes(maxIntroduction), connect.WithGRPC(), protolimit.Default.ClientOption())
	res, err := c.Introduce(ctx, &peerv1.IntroduceRequest{Self: id.Self().Proto()})
	if err != nil {
		return nil, introductionError(hostPort, err)
	}
	there := identity.EndpointFromProto(res.GetSelf())
	// Use the address at which the server responded, regardless of the address that it reports.
	if there.Address, _, err = net.SplitHostPort(hostPort); err != nil || there.ServerID != who.ID {
		return nil, fmt.Errorf("server at %s has the certificate of %s but claims to be %s", hostPort, who.ID, there.ServerID)
	}
	there.Confined = who.Confined
	// A voter also answers through a relay, so a confined server could put itself between two voters by naming one.
	if who.Confined || i.RecordedAsConfined(who.ID) {
		res.Others = nil
	}
	return res, i.Learn(there, serverID == "")
}

func introductionError(hostPort string, err error) error {
	var network *net.OpError
	if errors.As(err, &network) || errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("no server of this cluster responds at %s: check the address and that the daemon is running there: %w",
			hostPort, err)
	}
	return fmt.Errorf("no server of this cluster responds at %s: %w", hostPort, err)
}

// Seek repeatedly exchanges addresses with other servers until ctx is done. It contacts the servers
// that are saved in server.json, and any further servers that it learns about from them.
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
		calls.SetLimit(maxConcurrentIntroductions)
		for _, w := range hints {
			calls.Go(func() error {
				if w.ServerID == "" || w.ServerID == i.Identity().ServerID {
					// introduce would treat an empty ID as an operator's request and accept any server.
					return nil
				}
				res, err := i.introduce(ctx, w.APIAddress(), w.ServerID)
				if err != nil {
					i.Log.Debug("announcing this server's address to a peer failed", "server", w.Name, "address", w.Address, "err", err)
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
		_ = backoff.Sleep(ctx, seekInterval)
	}
}

// IntroduceToLostServers runs on the leader until ctx is done. It repeatedly sends the leader's
// address to the servers that have no lease. Those servers may be unable to find the catalog
// because the voters' addresses have changed.
func (i *Introducer) IntroduceToLostServers(ctx context.Context, view *catalog.View) error {
	for ctx.Err() == nil {
		st := view.State()
		var calls errgroup.Group
		calls.SetLimit(maxConcurrentIntroductions)
		for id, s := range serversOf(st) {
			if id == i.Identity().ServerID || st.Leases.Get(id) != nil {
				continue
			}
			calls.Go(func() error {
				if _, err := i.introduce(ctx, identity.EndpointOf(s).APIAddress(), id); err != nil {
					i.Log.Debug("announcing this server's address to a lost server failed", "server", s.GetMeta().GetName(), "err", err)
				}
				return nil
			})
		}
		_ = calls.Wait()
		_ = backoff.Sleep(ctx, introduceInterval)
	}
	return nil
}

func serversOf(st *catalog.State) iter.Seq2[string, *argonv1.Server] {
	if st == nil {
		st = &catalog.State{}
	}
	return st.Servers.All()
}
