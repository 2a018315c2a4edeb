package simcluster

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/guestfiles"
	"github.com/argon-cluster/argon/internal/agent/imagestore"
	"github.com/argon-cluster/argon/internal/agent/secrets"
	"github.com/argon-cluster/argon/internal/agent/storage"
	agentvolume "github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/controller/backupjob"
	"github.com/argon-cluster/argon/internal/controller/keyrotation"
	"github.com/argon-cluster/argon/internal/controller/taskloop"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/rpc"
	"github.com/argon-cluster/argon/internal/rpc/backend"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/share/hostmount"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/disks"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/local"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/move"
	"github.com/argon-cluster/argon/internal/volume/restore"
)

// This file mirrors the composition root in package daemon.

// server holds the state that outlives a daemon.
type server struct {
	cluster              *Cluster
	id                   string
	machines, containers fake.Hypervisor
	lease                clientv3.LeaseID
	down                 atomic.Bool
	daemon               atomic.Pointer[daemon]
}

// path returns one of the server's directories, and creates it if necessary.
func (s *server) path(name string) string {
	dir := filepath.Join(s.cluster.dir, s.id, name)
	_ = os.MkdirAll(dir, 0o700) // The first use of the directory reports a failure.
	return dir
}

// daemon is one run of a server's daemon. It implements the methods of rpc.Local that do not concern
// membership.
type daemon struct {
	rpc.Local
	*server
	parts       *resource.Env
	events      *catalog.EventQueue
	images      *image.Store
	disks       *storage.Disks
	mirror      *mirror.Store
	local       *local.Store
	peers       peers
	admin, peer *bufconn.Listener
	listening   []*http.Server
	running     context.Context
	cancel      context.CancelFunc
	loops       sync.WaitGroup
}

func (d *daemon) Env() *resource.Env { return d.parts }
func (d *daemon) Peers() rpc.Peers   { return d.peers }

func (*daemon) Readdress(context.Context, string) error {
	return resource.Invalidf("the addresses of a simulated server are fixed")
}

func (d *daemon) SetDataAddress(ctx context.Context, address string) error {
	return d.Readdress(ctx, address)
}

func (s *server) start(ctx context.Context) error {
	d := &daemon{server: s, admin: bufconn.Listen(bufferBytes), peer: bufconn.Listen(bufferBytes)}
	d.running, d.cancel = context.WithCancel(ctx)
	if err := d.openCatalog(ctx); err != nil {
		return err
	}
	if err := d.openDisks(ctx); err != nil {
		return err
	}
	env := d.parts
	// The servers share one key directory, so they never fetch keys from each other.
	keys := secrets.New(s.id, secret.Dir(s.cluster.dir), env.Store, env.View, nil, env.Log)
	observer := controller.NewObserver(env.View, time.Now)
	env.Secrets, env.Lost = keys.Keys(), observer.Lost
	env.Secrets.Fetch = func(context.Context, string) ([]byte, error) { return nil, secret.ErrNoKey }
	a, err := d.newAgent()
	if err != nil {
		return err
	}
	api := d.serve()
	s.daemon.Store(d)
	d.run(a.Run, keys.Run, observer.Run, d.releaseFloatingIPs, backupjob.Runner{Env: env, Freezer: api.Freezer()}.Run)
	if s.id == serverID(0) {
		d.lead(observer)
	}
	return nil
}

func (d *daemon) run(loops ...func(context.Context) error) {
	for _, loop := range loops {
		d.loops.Go(func() {
			if err := loop(d.running); d.running.Err() == nil {
				panic(fmt.Sprintf("a loop of server %s has ended: %v", d.id, err))
			}
		})
	}
}

// kill disconnects the daemon before it stops the loops, so that they cannot clean up.
func (d *daemon) kill() {
	for _, s := range d.listening {
		_ = s.Close()
	}
	_ = d.parts.Store.Client().Close()
	d.cancel()
	d.loops.Wait()
	_ = d.disks.Replicas().Close()
}

func (d *daemon) openCatalog(ctx context.Context) error {
	cli, err := d.cluster.etcdClient()
	if err != nil {
		return err
	}
	store, log := catalog.NewStore(cli), d.cluster.log.With("server", d.id)
	view := catalog.NewView(store, log)
	d.peers, d.events = newPeers(d.cluster), catalog.NewEventQueue(d.id, store.Events, log)
	d.parts = &resource.Env{
		ServerID: d.id, RunID: catalog.NewID(), Store: store, View: view, Ledgers: placement.NewLedgers(view),
		Hasher: authn.NewHasher(),
		Peers:  rpc.ForwardTo(d.peers, d.id), Repositories: &repo.Pool{}, Now: time.Now, Log: log,
		HasKeys: func(context.Context, string) (bool, error) { return false, nil },
	}
	d.run(view.Run, d.events.Run)
	grant, err := cli.Grant(ctx, clientv3.MaxLeaseTTL/10)
	if err != nil {
		return err
	}
	d.lease = grant.ID
	lease := &argonv1.Lease{
		ServerId: d.id, RunId: d.parts.RunID, Since: timestamppb.Now(), Ttl: durationpb.New(record.Lease(nil)),
	}
	if err := store.PutLease(ctx, d.lease, 0, lease); err != nil {
		return err
	}
	return view.Sync(ctx)
}

func (d *daemon) openDisks(ctx context.Context) (err error) {
	st, log := d.parts.View.State(), d.parts.Log
	if d.images, err = image.NewStore(image.Options{Dir: d.path("images"), Apps: registry{}}); err != nil {
		return err
	}
	onHost, err := disks.OpenDisks(ctx, d.path("volumes"), log)
	if err != nil {
		return err
	}
	d.disks, err = storage.OpenDisks(ctx, storage.DiskOptions{
		Host: onHost, ClusterID: st.Cluster.GetId(), Server: st.Servers.Get(d.id), Images: d.images, Log: log,
	})
	return err
}

// openStores returns the volume stores, and a driver that attaches their volumes.
func (d *daemon) openStores() (volume.Store, agentvolume.Driver, error) {
	env, barrier := d.parts, &mirror.Barrier{Timeout: 5 * time.Second}
	records, view, note := storage.Records{Store: env.Store}, storage.View{View: env.View}, storage.Notes(d.events, env.View)
	d.mirror = &mirror.Store{
		ServerID: d.id, ClusterID: env.View.State().Cluster.GetId(), Replicas: d.disks.Replicas(),
		Connect: noDataPort, Catalog: records, View: view, Group: barrier, Log: env.Log,
	}
	var err error
	d.local, err = local.Open(local.Options{
		ServerID: d.id, FS: layer.OS{}, Dir: d.path("local"), RunDir: d.path("run"),
		Catalog: records, View: view, Log: env.Log, OnMismatch: func() {},
	})
	if err != nil {
		return nil, nil, err
	}
	stores := volume.NewRegistry(directMirror{d.mirror, d.cluster}, d.local)
	return stores, volumes{barrier, &restore.Attacher{
		Stores:  &move.Attacher{Stores: stores, Catalog: records, View: view, Note: note},
		Catalog: records, View: view, Source: backups.RestoreSource{Env: d.Env}, Note: note,
	}}, nil
}

// newAgent constructs the agent, and the parts through which the API reaches it.
func (d *daemon) newAgent() (*agent.Agent, error) {
	stores, driver, err := d.openStores()
	if err != nil {
		return nil, err
	}
	env, dirs := d.parts, guestfiles.Dirs{Dir: d.path(""), RunDir: d.path("run")}
	apps, err := imagestore.NewApps(imagestore.AppOptions{Dir: d.path("apps"), Spool: d.path("spool")})
	if err != nil {
		return nil, err
	}
	a := agent.New(agent.Options{
		ServerID: d.id, Store: env.Store, View: env.View, Now: time.Now, Log: env.Log, Dirs: dirs, ImagePath: d.images.VerifiedPath,
		Gate: stub{}, Space: space{stores}, Ports: stub{}, Networks: stub{}, Seeds: stub{}, Transport: d.peers,
		Volumes: driver, Replicas: storage.NewReplicas(stores, d.mirror, d.disks, d.path("leftovers")),
		Images:      images{imagestore.Store{Images: d.images, Apps: apps, Replicas: d.disks.Replicas()}, d.cluster},
		Hypervisors: hypervisor.NewRegistry(machines{&d.machines}, containers{&d.containers}),
	})
	env.Images, env.Volumes = d.images, backend.Volumes{Agent: a, Mirror: d.mirror, Local: d.local, Disks: d.disks.Replicas()}
	env.Guests, env.Instances = backend.Guests{Agent: a}, backend.Instances{Agent: a, View: env.View}
	noSockets := func() []string { return nil }
	env.HostResources = backend.Host{Agent: a, Dirs: dirs, Mounts: &hostmount.Table{}, VolumeSockets: noSockets}.Resources
	return a, nil
}

func (d *daemon) serve() *rpc.API {
	api := rpc.New(d, d.parts.Log)
	stop, handler := api.StartTasks(d.running), api.Handler()
	d.loops.Go(func() { <-d.running.Done(); stop() })
	callers := map[net.Listener]resource.Caller{d.admin: {Kind: resource.Admin}, d.peer: {Kind: resource.Server, ID: d.id}}
	for listener, caller := range callers {
		ctx := resource.WithCaller(d.running, caller)
		s := &http.Server{Handler: handler, Protocols: plainHTTP2()}
		s.BaseContext = func(net.Listener) context.Context { return ctx }
		d.listening = append(d.listening, s)
		d.loops.Go(func() { _ = s.Serve(listener) })
	}
	return api
}

func (d *daemon) lead(observer *controller.Observer) {
	env := d.parts
	rotator := keyrotation.Rotator{Store: env.Store, View: env.View, Keys: env.Secrets, Log: env.Log}
	tasks := taskloop.Leader{Store: env.Store, View: env.View, Now: time.Now, Log: env.Log}
	d.run(rotator.Run, tasks.Run, backupjob.Leader{Env: env}.Run, func(ctx context.Context) error {
		return controller.Run(ctx, controller.Options{ServerID: d.id, Store: env.Store, Observer: observer, Log: env.Log})
	})
}
