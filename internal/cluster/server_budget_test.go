package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// createWatch returns an error if the stream fails or etcd refuses the watch.
func createWatch(stream etcdserverpb.Watch_WatchClient, r *etcdserverpb.WatchCreateRequest) error {
	_ = stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: r}}) // Recv returns the reason.
	res, err := stream.Recv()
	if res.GetCanceled() {
		return errors.New(res.GetCancelReason())
	}
	return err
}

// accepted calls the "try" function until it fails, at most limit+1 times. It returns the number of
// successful calls and the error from the failed call.
func accepted(limit int, try func() error) (n int, err error) {
	for ; n <= limit; n++ {
		if err = try(); err != nil {
			break
		}
	}
	return n, err
}

// TestVoterLimitsWatchesAndLeasesOfConfinedServer simulates a compromised confined server that
// ignores its per-container limits and calls a voter directly. The voter must still limit that
// server's watches and leases.
func TestVoterLimitsWatchesAndLeasesOfConfinedServer(t *testing.T) {
	t.Parallel()
	const maxLeases, budgets = 3, 2 // one instance, and the spare budget
	ctx, cancel := context.WithTimeout(t.Context(), 2*timeout)
	defer cancel()
	w := newTestCluster(t)
	voter := w.server()
	voter.member.confinement.MaxLeases = maxLeases
	voter.create()
	attacker := w.joinConfined(voter)
	store := voter.member.Store()
	mustSucceed(t, store.Apps.Create(ctx, &catalogv1.App{Meta: &argonv1.Meta{Id: "p", Name: "p"}}))
	mustSucceed(t, store.Machines.Create(ctx, &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "p-1", Name: "p-1"}, Kind: record.KindContainer, InstanceOf: &argonv1.InstanceOf{AppId: "p", App: "p"},
		Assignment: &catalogv1.Assignment{ServerId: attacker.member.ID()},
	}))
	mustSucceed(t, voter.view.Sync(ctx))
	app := voter.appClient("p")
	attacker.down() // stop the server, because its own lease and streams would count towards the limits
	catalogPort, keysPort := attacker.dialEtcd(voter, voter.options.Ports.Etcd), attacker.dialEtcd(voter, etcd.AppPort)
	key := []byte("data/p/keys/k")
	check := func(what string, limit int, want string, try func() error) {
		t.Helper()
		if n, err := accepted(limit, try); n != limit || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %d were accepted, then %v; want %d, then %q", what, n, err, limit, want)
		}
	}

	first, err := app.Put(ctx, "k", "")
	mustSucceed(t, err)
	for range 13 {
		mustSucceed(t, errorOf(app.Put(ctx, "k", strings.Repeat("x", 1<<20))))
	}
	// The filter prevents the old events from being delivered, which simulates a client that does
	// not read its stream.
	history := &etcdserverpb.WatchCreateRequest{
		Key: key, StartRevision: first.Header.Revision, Filters: []etcdserverpb.WatchCreateRequest_FilterType{etcdserverpb.WatchCreateRequest_NOPUT},
	}
	const histories = budgets * appetcd.MaxBacklogBytes / (13 << 20)
	watching, stopWatching := context.WithCancel(ctx)
	defer stopWatching()
	openStream := func(ctx context.Context) etcdserverpb.Watch_WatchClient {
		stream, err := etcdserverpb.NewWatchClient(keysPort).Watch(ctx)
		mustSucceed(t, err)
		return stream
	}
	stream := openStream(watching)
	check("watches of history", histories, rpctypes.ErrCompacted.Error(), func() error { return createWatch(stream, history) })
	check("watch streams", budgets*appetcd.MaxWatchStreams-1, "too many watch streams", func() error {
		return createWatch(openStream(watching), &etcdserverpb.WatchCreateRequest{Key: key})
	})
	check("watches", budgets*appetcd.MaxWatches-histories-(budgets*appetcd.MaxWatchStreams-1), "too many watches", func() error {
		return createWatch(stream, &etcdserverpb.WatchCreateRequest{Key: key})
	})
	stopWatching()
	w.until("closed streams release their budget", func() error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		return createWatch(openStream(ctx), history)
	})

	// Grant the app's first lease through another client, as if another voter had granted it.
	mustSucceed(t, errorOf(app.Grant(ctx, 600)))
	all, err := voter.appEtcd().Leases(ctx)
	mustSucceed(t, err)
	id := int64(all.Leases[0].ID)
	grant := func() error {
		id++
		return errorOf(etcdserverpb.NewLeaseClient(keysPort).LeaseGrant(ctx, &etcdserverpb.LeaseGrantRequest{ID: id, TTL: 600}))
	}
	check("app leases", maxLeases-1, "too many leases", grant)
	mustSucceed(t, errorOf(voter.appEtcd().Revoke(ctx, all.Leases[0].ID)))
	w.until("a revoked lease no longer counts", grant)

	typed := confined.NewClient(catalogPort)
	_, err = accepted(500, func() error {
		return errorOf(typed.GrantLease(ctx, &argonv1.Lease{ServerId: attacker.member.ID(), Ttl: durationpb.New(time.Minute)}))
	})
	if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "new leases per second") {
		t.Errorf("server leases: got %v, want the rate limit", err)
	}
	own := voter.leaseOf(attacker.member.ID())
	_, err = accepted(500, func() error {
		renewals, err := typed.RenewLease(ctx)
		mustSucceed(t, err)
		_ = renewals.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(own)}) // Recv returns the reason.
		return errorOf(renewals.Recv())
	})
	if !strings.Contains(fmt.Sprint(err), "too many lease renewal streams") {
		t.Errorf("renewal streams: got %v, want the limit", err)
	}
}

// A stalled voter may execute a GrantLease that the server has given up on. The server must then learn
// that the lease it is renewing no longer holds its record.
func TestRenewalFailsOnceLeaseRecordIsReplaced(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	w := newTestCluster(t)
	voter := w.server()
	voter.create()
	server := w.joinConfined(voter)
	server.down() // The test takes the place of its lease loop.
	typed := confined.NewClient(server.dialEtcd(voter, voter.options.Ports.Etcd))
	record := &argonv1.Lease{ServerId: server.member.ID(), Ttl: durationpb.New(time.Minute)}
	var id clientv3.LeaseID
	w.until("the server has a lease", func() (err error) {
		id, err = typed.GrantLease(ctx, record)
		return err
	})
	renewals, err := typed.RenewLease(ctx)
	mustSucceed(t, err)
	renew := func() error {
		_ = renewals.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(id)}) // Recv returns the reason.
		return errorOf(renewals.Recv())
	}
	mustSucceed(t, renew())
	mustSucceed(t, errorOf(typed.GrantLease(ctx, record)))
	if err := renew(); status.Code(err) != codes.NotFound {
		t.Errorf("renewal of the replaced lease: got %v, want NotFound", err)
	}
}
