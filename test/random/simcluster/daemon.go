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
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/control/backupjob"
	"github.com/argon-cluster/argon/internal/control/controller"
	"github.com/argon-cluster/argon/internal/control/keyrotation"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/backupops"
	"github.com/argon-cluster/argon/internal/control/ops/taskops"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/rpc"
	"github.com/argon-cluster/argon/internal/rpc/backend"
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
	parts       *ops.Parts
	events      *catalog.EventQueue
	images      *image.Store
	disks       *storage.Disks
	mirror      *mirror.Store
	peers       peers
	admin, peer *bufconn.Listener
	listening   []*http.Server
	running     context.Context
	cancel      context.CancelFunc
	loops       sync.WaitGroup
}

func (d *daemon) Parts() *ops.Parts { return d.parts }
func (d *daemon) Peers() rpc.Peers  { return d.peers }

func (*daemon) Readdress(context.Context, string) error {
	return ops.Invalidf("the addresses of a simulated server are fixed")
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
	p := d.parts
	// The servers share one key directory, so they never fetch keys from each other.
	keys := secrets.New(s.id, secret.Dir(s.cluster.dir), p.Store, p.View, nil, p.Log)
	observer := controller.NewObserver(p.View, time.Now)
	p.Secrets, p.Lost = keys.Keys(), observer.Lost
	p.Secrets.Fetch = func(context.Context, string) ([]byte, error) { return nil, secret.ErrNoKey }
	a, err := d.newAgent()
	if err != nil {
		return err
	}
	api := d.serve()
	s.daemon.Store(d)
	d.run(a.Run, keys.Run, observer.Run, d.releaseFloatingIPs, backupjob.Runner{Parts: p, Freezer: api.Freezer()}.Run)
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
	d.parts = &ops.Parts{
		ServerID: d.id, RunID: catalog.NewID(), Store: store, View: view, Ledgers: placement.NewLedgers(view),
		Peers: rpc.ForwardTo(d.peers, d.id), Repositories: &repo.Pool{}, Now: time.Now, Log: log,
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
	if d.images, err = image.NewStore(image.Options{Dir: d.path("images"), Apps: registry{}, Log: log}); err != nil {
		return err
	}
	onHost, err := disks.OpenDisks(ctx, d.path("volumes"), log)
	if err != nil {
		return err
	}
	d.disks, err = storage.OpenDisks(ctx, storage.DiskOptions{
		Host: onHost, ClusterID: st.Cluster.GetId(), Server: st.Servers.Get(d.id), ImagePath: d.images.Path, Log: log,
	})
	return err
}

// openStores returns the volume stores, and a driver that attaches their volumes.
func (d *daemon) openStores() (volume.Store, agentvolume.Driver, error) {
	p, barrier := d.parts, &mirror.Barrier{Timeout: 5 * time.Second}
	records, view, note := storage.Records{Store: p.Store}, storage.View{View: p.View}, storage.Notes(d.events, p.View)
	d.mirror = &mirror.Store{
		ServerID: d.id, ClusterID: p.View.State().Cluster.GetId(), Replicas: d.disks.Replicas(),
		Connect: noDataPort, Catalog: records, View: view, Group: barrier, Log: p.Log,
	}
	files, err := local.Open(local.Options{
		ServerID: d.id, FS: layer.OS{}, Dir: d.path("local"), RunDir: d.path("run"),
		Catalog: records, View: view, Log: p.Log,
	})
	if err != nil {
		return nil, nil, err
	}
	stores := volume.NewRegistry(directMirror{d.mirror, d.cluster}, files)
	return stores, volumes{barrier, &restore.Attacher{
		Stores:  &move.Attacher{Stores: stores, Catalog: records, View: view, Note: note},
		Catalog: records, View: view, Source: backupops.RestoreSource{Parts: d.Parts}, Note: note,
	}}, nil
}

// newAgent constructs the agent, and the parts through which the API reaches it.
func (d *daemon) newAgent() (*agent.Agent, error) {
	stores, driver, err := d.openStores()
	if err != nil {
		return nil, err
	}
	p, dirs := d.parts, guestfiles.Dirs{Dir: d.path(""), RunDir: d.path("run")}
	apps, err := imagestore.NewApps(imagestore.AppOptions{Dir: d.path("apps"), Spool: d.path("spool")})
	if err != nil {
		return nil, err
	}
	a := agent.New(agent.Options{
		ServerID: d.id, Store: p.Store, View: p.View, Now: time.Now, Log: p.Log, Dirs: dirs, ImagePath: d.images.Path,
		Gate: stub{}, Space: stub{}, Ports: stub{}, Networks: stub{}, Seeds: stub{}, Transport: d.peers,
		Volumes: driver, Replicas: storage.NewReplicas(stores, d.mirror, d.disks, d.path("leftovers")),
		Images:      images{imagestore.Store{Images: d.images, Apps: apps, Replicas: d.disks.Replicas()}, d.cluster},
		Hypervisors: hypervisor.NewRegistry(machines{&d.machines}, containers{&d.containers}),
	})
	p.Images, p.Volumes = d.images, backend.Volumes{Agent: a, Mirror: d.mirror}
	p.Guests, p.Instances = backend.Guests{Agent: a}, backend.Instances{Agent: a, View: p.View}
	noSockets := func() []string { return nil }
	p.HostResources = backend.Host{Agent: a, Dirs: dirs, Mounts: &hostmount.Table{}, VolumeSockets: noSockets}.Resources
	return a, nil
}

func (d *daemon) serve() *rpc.API {
	api := rpc.New(d, d.parts.Log)
	stop, handler := api.StartTasks(d.running), api.Handler()
	d.loops.Go(func() { <-d.running.Done(); stop() })
	callers := map[net.Listener]ops.Caller{d.admin: {Kind: ops.Admin}, d.peer: {Kind: ops.Server, ID: d.id}}
	for listener, caller := range callers {
		ctx := ops.WithCaller(d.running, caller)
		s := &http.Server{Handler: handler, Protocols: plainHTTP2()}
		s.BaseContext = func(net.Listener) context.Context { return ctx }
		d.listening = append(d.listening, s)
		d.loops.Go(func() { _ = s.Serve(listener) })
	}
	return api
}

func (d *daemon) lead(observer *controller.Observer) {
	p := d.parts
	rotator := keyrotation.Rotator{Store: p.Store, View: p.View, Keys: p.Secrets, Log: p.Log}
	tasks := taskops.Leader{Store: p.Store, View: p.View, Now: time.Now, Log: p.Log}
	d.run(rotator.Run, tasks.Run, backupjob.Leader{Parts: p}.Run, func(ctx context.Context) error {
		return controller.Run(ctx, controller.Options{ServerID: d.id, Store: p.Store, Observer: observer, Log: p.Log})
	})
}
