package sim

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"connectrpc.com/connect"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// voter is a real server that votes and may lead, but runs no workloads.
type voter struct {
	member   *cluster.Member
	view     *catalog.View
	observer *controller.Observer

	loops  sync.WaitGroup
	cancel context.CancelFunc
	// stopMembership stops the membership loop, which keeps the voter's etcd member running.
	stopMembership func()
}

var ports = identity.Ports{API: 7440, Data: 7441, Peer: 7442, Etcd: 7443}

// newVoter creates the nth voter. The first one creates the cluster, and later ones join it with an invitation.
func (w *World) newVoter(ctx context.Context, n int, invite func() (address, token string, err error)) (*voter, error) {
	address, name := fmt.Sprintf("%s%d", w.opts.Network, n), fmt.Sprintf("voter-%d", n)
	member, err := cluster.Open(cluster.Options{
		Dir: filepath.Join(w.opts.Dir, name), Address: address, Ports: ports, Capacity: &argonv1.Resources{},
		Heartbeat: w.opts.Heartbeat, Election: w.opts.Election, CatalogQuota: 4 << 30, Log: w.opts.Log,
		Interceptors: w.stall.interceptors(),
	})
	if err != nil {
		return nil, err
	}
	if n == 1 {
		_, err = member.Init(ctx, &argonv1.InitRequest{ClusterName: "sim", ServerName: name, Witness: true, Settings: w.opts.Settings})
	} else {
		var at, token string
		if at, token, err = invite(); err == nil {
			_, err = member.Join(ctx, &argonv1.JoinRequest{Address: at, Token: token, ServerName: name, Witness: true})
		}
	}
	if err != nil {
		return nil, err
	}
	v := &voter{member: member, view: catalog.NewView(member.Store(), w.opts.Log)}
	v.observer = controller.NewObserver(v.view, w.Now).With(controller.Liveness{
		Held: member.Lease.Held, Late: member.LateServers, Probe: w.probe(member),
		Predecessor: member.Election.Expirer.Predecessor,
	})
	return v, v.run(w, address)
}

// probe returns the function with which a voter probes other servers. Simulated servers have no API
// port, and answer while they are reachable.
func (w *World) probe(from *cluster.Member) func(context.Context, *argonv1.Server) error {
	return func(ctx context.Context, s *argonv1.Server) error {
		switch id := s.GetMeta().GetId(); {
		case w.voter(id) != nil:
			return from.Probe(ctx, s)
		case !w.reaches(id):
			return fmt.Errorf("server %s is unreachable", id)
		}
		return nil
	}
}

// run starts the loops that a daemon would run for a voter.
func (v *voter) run(w *World, address string) error {
	ctx, cancel := context.WithCancel(context.Background())
	v.cancel = cancel
	listener, err := net.Listen("tcp", net.JoinHostPort(address, strconv.Itoa(ports.API)))
	if err != nil {
		return fmt.Errorf("listen on API port: %w", err)
	}
	mux := http.NewServeMux()
	mux.Handle(argonv1connect.NewClusterServiceHandler(admission{member: v.member}))
	mux.Handle(peerv1connect.NewCatalogServiceHandler(catalogService{v.view}))
	api := &http.Server{Handler: withCaller(mux), ReadHeaderTimeout: time.Minute, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}
	v.loops.Go(func() { <-ctx.Done(); _ = api.Close() })
	v.loops.Go(func() {
		_ = api.Serve(tls.NewListener(listener, v.member.ServerTLS(tls.VerifyClientCertIfGiven, "h2")))
	})
	membershipCtx, cancelMembership := context.WithCancel(ctx)
	membershipDone := make(chan struct{})
	v.stopMembership = func() { cancelMembership(); <-membershipDone }
	v.loops.Go(func() { defer close(membershipDone); _ = v.member.Membership.Run(membershipCtx, v.view) })
	v.loops.Go(func() { _ = v.view.Run(ctx) })
	v.loops.Go(func() { _ = v.member.Lease.Keep(ctx, v.view, nil, func(time.Duration) {}) })
	if w.process != nil { // This member only reads the catalog.
		return nil
	}
	for _, loop := range []func() error{
		func() error { return v.observer.Run(ctx) },
		func() error { return v.member.Maintenance.Run(ctx, v.view) },
		func() error {
			return v.member.Election.Lead(ctx, v.view, func(ctx context.Context) error { return w.lead(ctx, v) })
		},
	} {
		v.loops.Go(func() { _ = loop() })
	}
	return nil
}

// lead runs the leader's loops. The loop that manages the set of voters is stopped before any
// simulated server is added. Otherwise it could make a simulated server a voter, and simulated
// servers cannot run etcd.
func (w *World) lead(ctx context.Context, v *voter) error {
	forming, formed := context.WithCancel(ctx)
	defer formed()
	defer context.AfterFunc(w.settled, formed)()
	_ = v.member.Membership.Lead(forming, v.view)
	select {
	case <-w.filled:
	case <-ctx.Done():
		return ctx.Err()
	}
	w.recordLeader(v)
	var beside sync.WaitGroup
	defer beside.Wait()
	beside.Go(func() { _ = v.member.Membership.LeadRelays(ctx, v.view, 0) })
	return controller.Run(ctx, controller.Options{
		ServerID: v.member.ID(), Store: v.member.Store(), Observer: v.observer, Planned: w.planned, Log: w.opts.Log,
	})
}

func (v *voter) endLoops() {
	v.cancel()
	v.loops.Wait()
}

// crash stops the voter like a power failure, without notifying its peers.
func (v *voter) crash() {
	v.stopMembership() // The loop would otherwise restart etcd.
	v.member.Crash()
	_ = v.member.Stop() // Stop the member before the loops, so that it cannot resign.
	v.endLoops()
}

// admission implements the part of the API that joining servers need.
type admission struct {
	argonv1connect.UnimplementedClusterServiceHandler
	member *cluster.Member
}

func (a admission) Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	res, err := a.member.Admission.Admit(ctx, req)
	if err != nil {
		return nil, connect.NewError(connect.CodePermissionDenied, err)
	}
	return res, nil
}

// catalogService implements the part of the API that a real server needs after it has joined.
type catalogService struct{ view *catalog.View }

type callerKey struct{}

func withCaller(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, _ := pki.PeerIdentity(*r.TLS) // A joining server has no identity yet.
		h.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), callerKey{}, who.ID)))
	})
}

func (t catalogService) FollowCatalog(
	ctx context.Context, s *connect.BidiStream[peerv1.FollowCatalogRequest, peerv1.FollowCatalogResponse],
) error {
	return t.view.Serve(ctx, ctx.Value(callerKey{}).(string), s, s)
}

// formVoters creates the voters, and waits until all have caught up and been promoted.
func (w *World) formVoters(ctx context.Context) error {
	if w.opts.SeparateVoter {
		return w.joinVoterProcess(ctx)
	}
	for n := range w.opts.Voters {
		v, err := w.newVoter(ctx, n+1, func() (string, string, error) { return w.Invite(ctx, 1) })
		if v != nil && v.cancel != nil {
			w.mu.Lock()
			w.voters = append(w.voters, v)
			w.mu.Unlock()
		}
		if err != nil {
			return fmt.Errorf("create voter %d: %w", len(w.voters)+1, err)
		}
	}
	for {
		if st := w.voters[0].view.State(); st != nil && len(st.Voters()) == w.opts.Voters {
			return nil
		}
		if err := backoff.Sleep(ctx, checkInterval); err != nil {
			return errors.Join(errors.New("voters were not promoted"), err)
		}
	}
}
