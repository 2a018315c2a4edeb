package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/app"
	"github.com/argon-cluster/argon/internal/agent/cephclient"
	"github.com/argon-cluster/argon/internal/agent/fence"
	"github.com/argon-cluster/argon/internal/agent/frontend"
	"github.com/argon-cluster/argon/internal/agent/guestfiles"
	"github.com/argon-cluster/argon/internal/agent/imagestore"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/agent/meter"
	"github.com/argon-cluster/argon/internal/agent/metrics"
	agentnetwork "github.com/argon-cluster/argon/internal/agent/network"
	"github.com/argon-cluster/argon/internal/agent/secrets"
	"github.com/argon-cluster/argon/internal/agent/serverstatus"
	"github.com/argon-cluster/argon/internal/agent/shutdown"
	"github.com/argon-cluster/argon/internal/agent/storage"
	"github.com/argon-cluster/argon/internal/agent/transport"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/history"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/redundancy"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/controller/leadership"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/host/hostdev"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/bootcheck"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/network"
	"github.com/argon-cluster/argon/internal/network/fabric"
	"github.com/argon-cluster/argon/internal/network/publish"
	"github.com/argon-cluster/argon/internal/network/vip"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/rpc"
	"github.com/argon-cluster/argon/internal/rpc/backend"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/share/cephmount"
	"github.com/argon-cluster/argon/internal/share/fileserver"
	"github.com/argon-cluster/argon/internal/share/hostmount"
	"github.com/argon-cluster/argon/internal/share/nfsmount"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
	"github.com/argon-cluster/argon/internal/volume/ceph/rbd"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/local"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/move"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/restore"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// groupSnapshotTimeout is how long a volume may pause while it waits for the other volumes of a
// group snapshot.
const groupSnapshotTimeout = 5 * time.Second

// components holds the components that exist only once the server has joined a cluster.
type components struct {
	serverID  string
	store     *catalog.Store
	view      *catalog.View
	observer  *controller.Observer
	events    *catalog.EventQueue
	images    *image.Store
	replicas  *replica.Disks
	appImages imagestore.Apps
	disks     *storage.Disks
	volumes   *storage.Volumes
	history   *history.Recorder
	peers     *peer.Clients
	mirror    *mirror.Store
	rbd       *rbd.Store
	local     *local.Store
	mounts    *hostmount.Table
	ports     *network.Ports
	networks  *agentnetwork.Reconciler
	closed    *publish.Closed
	proxy     *frontend.Proxy
	// guestPorts holds the local addresses behind the published ports.
	guestPorts *publish.Guests
	// transport transfers guest state to other servers.
	transport   *transport.Transport
	agent       *agent.Agent
	hypervisors hypervisor.Registry
	devices     *hostdev.Manager
	// containers runs app instances. It is nil if this server runs none.
	containers   *container.Engine
	apps         *app.Services
	appEtcd      func(context.Context) (*clientv3.Client, error)
	secrets      *secrets.Manager
	ceph         *cephclient.Clients
	gate         *lease.Gate
	fence        *fence.Coordinator
	data         *dataport.Port
	repositories repo.Pool
	// dataAddress is an optional additional address for the data port.
	dataAddress string
}

// build constructs the components of a member whose catalog is open. It does not start them. It must not read the
// catalog, because quorum may have been lost again, and an error here stops the server.
func (s *server) build(ctx context.Context) (m *components, err error) {
	id := s.member.ID()
	m = &components{serverID: id, store: s.member.Store(), gate: lease.NewGate(boottime.Now)}
	about, own, err := s.member.StartRecords()
	if err != nil {
		return nil, err
	}
	clusterID := about.GetId()
	m.dataAddress = own.GetDataAddress()
	m.view = catalog.NewView(m.store, s.Log).From(catalog.Source{
		ServerID: id, Whole: s.candidate().HoldsWhole,
		Follow: func(ctx context.Context, at *argonv1.Server) (catalog.Stream, error) { return m.peers.Follow(ctx, at) },
	})
	m.observer = controller.NewObserver(m.view, time.Now).With(controller.Liveness{
		Held: s.member.Lease.Held, Late: s.member.LateServers, Probe: s.member.Probe,
		Predecessor: s.member.Election.Expirer.Predecessor,
	})
	m.events = catalog.NewEventQueue(id, m.store.Events, s.Log)
	m.closed = publish.NewClosed(func() string { return cmp.Or(m.view.State().Servers.Get(id).GetMeta().GetName(), id) }, m.events)
	m.peers = peer.NewClients(func(id string) *argonv1.Server { return m.view.State().Servers.Get(id) }, s.member.ClientTLS, s.member.Paths)
	m.secrets = secrets.New(id, secret.Dir(s.paths.dir), m.store, m.view, m.peers, s.Log)
	m.ceph = cephclient.New(s.paths.cephClients(), m.store, m.view, m.secrets.Keys())
	downloads := fetch.NewTransport(func() fetch.Policy { return imagestore.ImportPolicy(m.view.State()) })
	m.appImages, err = imagestore.NewApps(imagestore.AppOptions{
		Dir: s.paths.apps(), Spool: s.paths.spool(), Kernels: []string{s.paths.kernel(), "/"}, Transport: downloads,
		Settings: func() *argonv1.Settings { return m.view.State().Cluster.GetSettings() },
	})
	if err != nil {
		return nil, err
	}
	m.images, err = image.NewStore(image.Options{
		Dir: s.paths.images(), HTTP: &http.Client{Transport: downloads}, Free: host.AvailableSpace, Apps: m.appImages,
	})
	if err != nil {
		return nil, err
	}
	m.disks, err = storage.OpenDisks(ctx, storage.DiskOptions{
		Host: s.disks, ClusterID: clusterID, Server: own, LocalDir: localDir, Images: m.images, Log: s.Log,
		Promises: &replica.PromiseOptions{
			FS: layer.OS{}, Dir: filepath.Dir(s.paths.nbd("x")), Now: boottime.Now,
			// The view is loaded by the time a replica is sealed.
			Limit: func() time.Duration { return record.Lease(m.view.State().Cluster.GetSettings()) },
		},
	})
	if err != nil {
		return nil, err
	}
	m.replicas = m.disks.Replicas()
	m.guestPorts = publish.NewGuests(id, func(id string) *catalogv1.Machine { return m.view.State().Machines.Get(id) })
	m.ports, m.proxy = s.newPorts(m), s.newProxy(m)
	m.networks = agentnetwork.New(id, s.enrollment.Address(), s.paths.wireguardKey(), m.view, m.gate, s.nics, m.ports.EndFlows, s.Log)
	served := metrics.NewVolumes(m.view.State)
	usage := s.newMeter(m, served)
	m.history = &history.Recorder{
		ServerID: id, Path: s.paths.history(), State: m.view.State, Read: usage.Counters, Peer: m.peers.Peer, Log: s.Log,
	}
	meeting := &mirror.Barrier{Timeout: groupSnapshotTimeout}
	store := &mirror.Store{
		ServerID: id, ClusterID: clusterID, Replicas: m.replicas,
		Connect: func(ctx context.Context, serverID, protocol string) (net.Conn, error) {
			return m.peers.DialReplica(ctx, serverID, protocol)
		},
		Catalog: storage.Records{Store: m.store}, View: storage.View{View: m.view}, Group: meeting,
		Note: storage.Notes(m.events, m.view), Log: s.Log,
		Servers: func() int { return m.view.State().Servers.Len() }, // The view is loaded by the time a volume is attached.
	}
	if m.local, err = s.openLocal(m); err != nil {
		return nil, errors.Join(err, m.replicas.Close())
	}
	m.rbd = s.newRBD(m, meeting)
	stores := volume.NewRegistry(store, m.local, m.rbd)
	movable := &move.Attacher{Stores: stores, Catalog: store.Catalog, View: store.View, Note: store.Note}
	restorable := &restore.Attacher{
		Stores: movable, Catalog: storage.Records{Store: m.store}, View: store.View,
		Source: backups.RestoreSource{Env: s.Env}, Note: store.Note,
	}
	m.mirror = store
	m.volumes = storage.NewVolumes(storage.Options{
		Stores: restorable, Barrier: meeting, Socket: s.paths.nbd, FDStore: s.fdStore, Owner: s.users.Of, Metrics: served,
		ShuttingDown: func() bool { return ctx.Err() != nil }, Log: s.Log,
	})
	m.mounts = &hostmount.Table{Dir: s.paths.serverMounts(), ProtectedFile: s.paths.mountPoints()}
	var containerDriver hypervisor.Hypervisor
	if s.runner != nil {
		if containerDriver, m.containers, err = s.newContainers(m); err != nil {
			return nil, errors.Join(err, m.replicas.Close())
		}
	}
	m.hypervisors = hypervisor.NewRegistry(s.Hypervisor, s.xen, containerDriver)
	m.transport = s.newTransport(m)
	m.devices = hostdev.New(hostdev.Options{
		Root: "/", Dir: s.paths.deviceClaims(), Now: time.Now,
		User: func(guestID string) uint32 { return s.users.Of(machine.MachineOf(guestID)) },
	})
	m.agent = agent.New(agent.Options{
		ServerID: id, Store: m.store, View: m.view, Gate: m.gate,
		Identity: shutdown.Run{DaemonID: s.member.Lease.RunID, StartID: s.startID},
		Volumes:  m.volumes,
		Replicas: storage.NewReplicas(stores, store, m.disks, s.paths.leftovers()),
		Space: storage.NewSpace(m.disks, stores, s.paths.images(), usage, func() []*argonv1.ShareUsage {
			return m.apps.ShareUsage()
		}),
		Images:      imagestore.Store{Images: m.images, Apps: m.appImages, Replicas: m.replicas, Peers: m.peers, Log: s.Log},
		RBD:         m.rbd,
		Ports:       m.guestPorts,
		Networks:    m.networks,
		Dirs:        s.paths.guestDirs(),
		Seeds:       guestfiles.Seeds{Secrets: m.secrets.Resolve, State: m.view.State},
		Devices:     m.devices,
		ImagePath:   m.images.VerifiedPath,
		Hypervisors: m.hypervisors,
		Transport:   m.transport, FaultTolerant: s.faultTolerant,
		Passed: s.metrics.Passed, StartLimit: s.StartLimit,
		Now: time.Now, Log: s.Log,
	})
	m.fence = fence.New(fence.Options{
		ServerID: id, Store: m.store, View: m.view, Supervisor: s.Supervisor, Networks: m.networks, Identify: identifyGuest,
		Promise: m.agent.Promise, Thawed: m.agent.Thawed, Emit: m.events.Put, Now: boottime.Now, Log: s.Log,
	})
	m.disks.OnFound(m.agent.ReplicaFound)
	m.appEtcd = func(ctx context.Context) (*clientv3.Client, error) { return s.member.Membership.AppClient(ctx, m.view) }
	m.apps = app.NewServices(app.Options{
		ServerID: id, View: m.view, Peers: m.peers, Keys: m.secrets.Keys(), Etcd: m.appEtcd,
		HasConfinedCertificate: s.member.Confined, Log: s.Log,
	})
	m.data = s.newDataPort(m, clusterID)
	s.metrics.Add(served, metrics.Usage{ServerID: id, State: m.view.State, Read: usage.Counters}, metrics.Spoofing{
		ServerID: id, State: m.view.State, Read: m.networks.SpoofedPackets,
	}, metrics.Protection{
		ServerID: id, State: m.view.State, Read: m.agent.Protections,
	}, metrics.Routes{State: m.view.State, Read: m.proxy.Stats}, metrics.Parts{
		ServerID: id, State: m.view.State, Behind: m.view.Behind,
		Load: m.agent.Load, Events: m.events.Len, Fencing: m.fence.Stats,
	})
	return m, nil
}

// newPorts constructs the component that serves published ports.
func (s *server) newPorts(m *components) *network.Ports {
	return network.NewPorts(network.Options{
		Address: s.enrollment.Address(), ServerID: s.member.ID(),
		Published: func() ([]network.Publication, <-chan struct{}) {
			changed := m.view.ChangedAmong(catalog.KindMachine)
			return publish.Publications(m.view.State()), changed
		},
		LocalPort: m.guestPorts.Lookup, Host: publish.Host{},
		Rate: func(machineID string) uint64 {
			return m.view.State().Machines.Get(machineID).GetSpec().GetLimits().GetNetworkBytesPerSecond()
		},
		Dial: func(ctx context.Context, serverID string) (net.Conn, error) {
			return m.peers.DialData(ctx, serverID, network.ALPN)
		},
		Busy: m.closed.Busy, Sockets: s.sockets, Log: s.Log,
	})
}

// newTransport constructs the component that transfers guest state to other servers.
func (s *server) newTransport(m *components) *transport.Transport {
	return &transport.Transport{
		Dial: func(ctx context.Context, serverID string) (net.Conn, error) {
			return m.peers.DialData(ctx, serverID, transport.ALPN)
		},
		Awaits: func(ctx context.Context, from, guestID string) error { return m.agent.Awaits(ctx, from, guestID) },
		Standby: func(ctx context.Context, from, id string) (transport.Receiver, error) {
			return m.agent.AcceptStandby(ctx, from, id)
		},
		Dir: s.paths.machine, Log: s.Log,
	}
}

func (s *server) candidate() leadership.Candidate {
	return leadership.Candidate{Member: s.member, Lead: s.member.Election.Lead, SmallCluster: s.smallCluster}
}

func (s *server) newMeter(m *components, volumes *metrics.Volumes) *meter.Meter {
	domains, _ := s.xen.(hypervisor.Accountant)
	guestMemory := func(of *catalogv1.Machine) uint64 { return m.agent.MemoryInUse(of) }
	return meter.New(m.serverID, s.guests, domains, m.view.State, volumes, guestMemory)
}

// newReporter constructs the component that keeps this server's record up to date.
func (s *server) newReporter(m *components, link *redundancy.Links) *serverstatus.Reporter {
	hasNFSClient := capability.Cache(nfsmount.Available) // each check may run modprobe
	return &serverstatus.Reporter{
		ServerID: s.member.ID(), Store: m.store, View: m.view, Events: m.events, LinkChanged: link.Changed(),
		Observe: func() (*argonv1.Server, error) {
			capacity, used, err := s.resources.Measure()
			if free, total := record.Space(m.view.State().Servers.Get(s.member.ID()), s.disks.Measure()); err == nil {
				capacity.DiskBytes, used.DiskBytes = total, total-free
			}
			busy, busyErr := s.busy.Percent(time.Now())
			processor, cpuName := host.Processor()
			observed := &argonv1.Server{
				Capacity: capacity, Used: used, Version: s.Version(),
				Containment: s.Containment, Confinement: s.Confinement, NoOutboundReason: s.NoOutboundReason,
				ClosedPorts: m.closed.List(), DirectoryProblem: s.ballast.Problem(), Proxy: m.proxy.Report(),
				Bridges: m.networks.Bridges(), MainNetworkDown: link.MainDown(), DataNetworkDown: link.DataDown(),
				Nics: m.networks.NICs(), Encryption: m.networks.Encryption(),
				HostAddresses: agentnetwork.HostAddresses(s.Log), Inventory: m.devices.Inventory(),
				BusyPercent: busy, CpuLevel: processor, CpuName: cpuName, Architecture: host.Architecture(),
			}
			m.networks.ObserveHost(observed)
			record.SetCapability(observed, record.CapNetworks, m.networks.Supported())
			record.SetCapability(observed, record.CapVLANs, m.networks.SupportsVLANs())
			record.SetCapability(observed, record.CapContainers, s.runner != nil && app.CheckSupported() == nil)
			record.SetCapability(observed, record.CapRBDClient, rbd.Available())
			record.SetCapability(observed, record.CapCephServer, s.services != nil && deploy.Available())
			record.SetCapability(observed, record.CapFaultTolerance, s.faultTolerant)
			record.SetCapability(observed, record.CapTPM, tpm.Available())
			record.SetCapability(observed, record.CapCephFSClient, cephmount.Available())
			record.SetCapability(observed, record.CapCephFSGateway, fileserver.CephAvailable())
			record.SetCapability(observed, record.CapNFSServer, fileserver.Available())
			record.SetCapability(observed, record.CapNFSClient, hasNFSClient())
			if err == nil {
				err = m.hypervisors.Advertise(observed)
			}
			return observed, errors.Join(err, busyErr)
		},
		PortsChanged: m.closed.Changed(), SpaceChanged: s.ballast.Changed(), ProxyChanged: m.proxy.Changed(),
		Peers: m.peers.API, Log: s.Log,
	}
}

// close closes the components that do not stop with their context.
func (m *components) close(log *slog.Logger) {
	m.apps.Close()
	m.peers.Close()
	m.repositories.Close()
	if err := m.replicas.Close(); err != nil {
		log.Warn("failed to close replicas", "err", err)
	}
}

// onLeaseRenewed returns a callback that passes each new lease deadline to the supervisor and the
// agent.
func (m *components) onLeaseRenewed(ctx context.Context, s *server) func(time.Duration) {
	return func(until time.Duration) {
		if err := s.Supervisor.SetDeadline(ctx, until); err != nil {
			s.Log.Error("failed to send lease deadline to supervisor", "err", err)
		}
		m.fence.LeaseRenewed(until)
		if left, held := m.gate.Renewed(until); held {
			s.metrics.LeaseRenewed(left)
		}
	}
}

func (s *server) openLocal(m *components) (*local.Store, error) {
	boot, err := host.BootID()
	if err != nil {
		return nil, err
	}
	mainDisk := s.disks.All()[0]
	return local.Open(local.Options{
		BootID: boot, OnMismatch: func() { mainDisk.CountChecksumErrors(1) },
		ServerID: s.member.ID(), FS: layer.OS{}, Dir: s.paths.local(), RunDir: filepath.Dir(s.paths.nbd("x")),
		ReserveBytes: host.ReservedBytes,
		Catalog:      storage.Records{Store: m.store}, View: storage.View{View: m.view}, Note: storage.Notes(m.events, m.view), Log: s.Log,
	})
}

func (s *server) newRBD(m *components, barrier rbd.Barrier) *rbd.Store {
	view := storage.View{View: m.view}
	return &rbd.Store{
		ServerID: m.serverID, Dir: s.paths.rbdSockets(), Catalog: storage.Records{Store: m.store}, View: view, Barrier: barrier,
		Client: m.ceph.Client, Health: view.StoreStatus, ImagePath: m.images.VerifiedPath, Log: s.Log,
	}
}

// newDataPort constructs the data port, which routes connections from other servers to replicas and
// guests.
func (s *server) newDataPort(m *components, clusterID string) *dataport.Port {
	replicas := func(ctx context.Context, conn *tls.Conn, serverID string) {
		server := m.view.State().Servers.Get(serverID)
		peer := mirror.Peer{ServerID: serverID, MayInspect: server != nil && !record.Confined(server)}
		if err := m.mirror.Serve(ctx, conn, peer); err != nil {
			s.Log.Debug("replication connection from a volume's primary closed", "server", serverID, "err", err)
		}
	}
	serve := map[string]dataport.Handler{
		transport.ALPN: m.transport.Serve,
		network.ALPN:   func(ctx context.Context, conn *tls.Conn, _ string) { m.ports.ServeTunnel(ctx, conn) },
		wire.Protocol:  replicas,
		wire.PromiseProtocol: func(ctx context.Context, conn *tls.Conn, serverID string) {
			if err := m.mirror.ServePromises(ctx, conn, serverID); err != nil {
				s.Log.Debug("promise connection from a volume's primary closed", "server", serverID, "err", err)
			}
		},
		bus.ALPN: func(ctx context.Context, conn *tls.Conn, serverID string) {
			if err := m.apps.ServeTunnel(ctx, conn, serverID); err != nil {
				s.Log.Debug("NATS tunnel ended", "server", serverID, "err", err)
			}
		},
	}
	return dataport.New(dataport.Options{
		TLS: s.member.ServerTLS(tls.RequireAndVerifyClientCert, wire.Protocol, wire.PromiseProtocol, network.ALPN,
			transport.ALPN, bus.ALPN),
		View: m.view, Pending: s.member.Pending(), Handlers: serve, Log: s.Log,
	})
}

// resourceEnv returns the components that the API handlers use.
func (s *server) resourceEnv(m *components) *resource.Env {
	return &resource.Env{
		ServerID: s.member.ID(), Store: m.store, View: m.view, Ledgers: placement.NewLedgers(m.view), Lost: m.observer.Lost,
		Members: backend.Members{Admin: s.member.Admin()}, Images: m.images, Disks: m.disks,
		Hasher: authn.NewHasher(),
		Peers:  rpc.ForwardTo(m.peers, s.member.ID()), Route: fabric.Route, SpoofedPackets: m.networks.SpoofedPackets,
		AddressInUse: vip.InUse, Secrets: m.secrets.Keys(),
		Volumes:      backend.Volumes{Agent: m.agent, Mirror: m.mirror, RBD: m.rbd, Local: m.local, Disks: m.disks.Replicas()},
		Consoles:     backend.Consoles{Agent: m.agent, Dirs: s.paths.guestDirs()},
		History:      m.history,
		Repositories: &m.repositories,
		BootChecker:  bootcheck.NewChecker(),
		Guests:       backend.Guests{Agent: m.agent},
		Instances:    backend.Instances{Engine: m.containers, Agent: m.agent, Etcd: m.appEtcd, View: m.view},
		RunID:        s.member.Lease.RunID, HasKeys: func(ctx context.Context, id string) (bool, error) {
			return s.member.Membership.HasKeys(ctx, m.view, id)
		},
		Now: time.Now, Log: s.Log, SignCertificate: m.apps.SignCertificate, DescribeFrozen: m.fence.DescribeFrozen,

		Imports: &peerlimit.Counter{}, Exports: &peerlimit.Counter{}, RegistryCalls: &peerlimit.Counter{},
		AccessLog: m.proxy.AccessLog,
		HostResources: backend.Host{
			Agent: m.agent, Dirs: s.paths.guestDirs(), Mounts: m.mounts, VolumeSockets: m.volumes.Sockets,
		}.Resources,
	}
}
