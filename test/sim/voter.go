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

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/control/controller"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// voter is a server that votes, may lead, and has no workloads: all of it is real.
type voter struct {
	member   *cluster.Member
	view     *catalog.View
	observer *controller.Observer

	loops  sync.WaitGroup
	cancel context.CancelFunc
	// unseat ends the loop that keeps its etcd running.
	unseat func()
}

var ports = identity.Ports{API: 7440, Data: 7441, Peer: 7442, Etcd: 7443}

// newVoter makes the first one with a cluster, and a later one by joining that.
func (w *World) newVoter(ctx context.Context) (*voter, error) {
	n := len(w.voters) + 1
	address, name := fmt.Sprintf("%s%d", w.opts.Network, n), fmt.Sprintf("voter-%d", n)
	member, err := cluster.Open(cluster.Options{
		Dir: filepath.Join(w.opts.Dir, name), Address: address, Ports: ports, Capacity: &argonv1.Resources{},
		Heartbeat: w.opts.Heartbeat, Election: w.opts.Election, CatalogQuota: 4 << 30, Log: w.opts.Log,
	})
	if err != nil {
		return nil, err
	}
	if n == 1 {
		_, err = member.Init(ctx, &argonv1.InitRequest{ClusterName: "sim", ServerName: name, Witness: true, Settings: w.opts.Settings})
	} else {
		var at, token string
		if at, token, err = w.Invite(ctx, 1); err == nil {
			_, err = member.Join(ctx, &argonv1.JoinRequest{Address: at, Token: token, ServerName: name, Witness: true})
		}
	}
	if err != nil {
		return nil, err
	}
	v := &voter{member: member, view: catalog.NewView(member.Store(), w.opts.Log)}
	v.observer = controller.NewObserver(v.view, w.Now)
	return v, v.run(w, address)
}

// run runs what a daemon runs of it.
func (v *voter) run(w *World, address string) error {
	ctx, cancel := context.WithCancel(context.Background())
	v.cancel = cancel
	listener, err := net.Listen("tcp", net.JoinHostPort(address, strconv.Itoa(ports.API)))
	if err != nil {
		return fmt.Errorf("listen for servers that join: %w", err)
	}
	mux := http.NewServeMux()
	mux.Handle(argonv1connect.NewClusterServiceHandler(admission{member: v.member}))
	mux.Handle(argonv1connect.NewCatalogServiceHandler(telling{v.view}))
	api := &http.Server{Handler: withCaller(mux), ReadHeaderTimeout: time.Minute, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}
	v.loops.Go(func() { <-ctx.Done(); _ = api.Close() })
	v.loops.Go(func() {
		_ = api.Serve(tls.NewListener(listener, v.member.ServerTLS(tls.VerifyClientCertIfGiven, "h2")))
	})
	seated, stand := context.WithCancel(ctx)
	stood := make(chan struct{})
	v.unseat = func() { stand(); <-stood }
	v.loops.Go(func() { defer close(stood); _ = v.member.Membership.Run(seated, v.view) })
	for _, loop := range []func() error{
		func() error { return v.view.Run(ctx) },
		func() error { return v.observer.Run(ctx) },
		func() error { return v.member.Lease.Keep(ctx, v.view, nil, func(time.Duration) {}) },
		func() error { return v.member.Maintenance.Run(ctx, v.view) },
		func() error {
			return v.member.Election.Lead(ctx, func(ctx context.Context) error { return w.lead(ctx, v) })
		},
	} {
		v.loops.Go(func() { _ = loop() })
	}
	return nil
}

// lead is what the leader does. The voters are settled before there are made-up servers, of which
// none can vote.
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
	w.leads(v)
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

// crash ends it as a power cut does: nobody is told.
func (v *voter) crash() {
	v.unseat() // it would start its etcd again
	v.member.Crash()
	_ = v.member.Stop() // first: it can't resign
	v.endLoops()
}

// admission is the part of the API that joining needs.
type admission struct {
	argonv1connect.UnimplementedClusterServiceHandler
	member *cluster.Member
}

func (a admission) Admit(ctx context.Context, req *connect.Request[argonv1.AdmitRequest]) (*connect.Response[argonv1.AdmitResponse], error) {
	res, err := a.member.Admission.Admit(ctx, req.Msg)
	if err != nil {
		return nil, connect.NewError(connect.CodePermissionDenied, err)
	}
	return connect.NewResponse(res), nil
}

// telling is the part of the API that a real server needs once it has joined.
type telling struct{ view *catalog.View }

type callerKey struct{}

func withCaller(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, _ := pki.PeerIdentity(*r.TLS) // one that joins is nobody yet
		h.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), callerKey{}, who.ID)))
	})
}

func (t telling) FollowCatalog(ctx context.Context, s *connect.BidiStream[argonv1.FollowCatalogRequest, argonv1.FollowCatalogResponse]) error {
	return t.view.Serve(ctx, ctx.Value(callerKey{}).(string), s, s)
}

// formVoters waits until all voters vote, and have everything.
func (w *World) formVoters(ctx context.Context) error {
	for range w.opts.Voters {
		v, err := w.newVoter(ctx)
		if v != nil && v.cancel != nil {
			w.voters = append(w.voters, v)
		}
		if err != nil {
			return fmt.Errorf("make voter %d: %w", len(w.voters)+1, err)
		}
	}
	for {
		if st := w.voters[0].view.State(); st != nil && len(st.Voters()) == w.opts.Voters {
			return nil
		}
		if err := backoff.Sleep(ctx, look); err != nil {
			return errors.Join(errors.New("the voters don't come to vote"), err)
		}
	}
}
