package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/agent/metrics"
	"github.com/argon-cluster/argon/internal/agent/serverstatus"
	"github.com/argon-cluster/argon/internal/agent/transport"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/control/controller"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/network"
	"github.com/argon-cluster/argon/internal/network/fabric"
	"github.com/argon-cluster/argon/internal/network/publish"
	"github.com/argon-cluster/argon/internal/rpc"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/local"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// memberParts are those of a server that is part of a cluster.
type memberParts struct {
	serverID string
	store    *catalog.Store
	view     *catalog.View
	observer *controller.Observer
	events   *catalog.EventQueue
	images   *image.Store
	replicas *replica.Disks
	disks    *disks
	peers    *peers
	volumes  *volumes
	ports    *network.Ports
	networks *networks
	closed   *publish.Closed
	// transport brings guests' states to other servers.
	transport *transport.Transport
	agent     *agent.Agent
	// containers run copies of programs; nil: none.
	containers *container.Engine
	contract   *services.Contract
	messages   *bus.Mesh
	secrets    *secret.Keys
	gate       *lease.Gate
	data       *dataPort
	// dataAddress is where the data port is served, too; empty: nowhere else.
	dataAddress string
	// hasConfinedCertificate is cluster.Member.Confined.
	hasConfinedCertificate func() bool
}

// build makes the parts of a member whose catalog is open. Nothing runs yet.
func (s *server) build(ctx context.Context) (m *memberParts, err error) {
	id := s.member.ID()
	m = &memberParts{serverID: id, store: s.member.Store(), gate: lease.NewGate(boottime.Now)}
	about, err := m.store.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	clusterID := about.GetId()
	own, err := m.store.Servers.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	m.dataAddress, m.hasConfinedCertificate = own.GetDataAddress(), s.member.Confined
	m.view = catalog.NewView(m.store, s.Log).From(catalog.Source{
		ServerID: id, Whole: s.holdsWhole,
		Follow: func(ctx context.Context, at *argonv1.Server) catalog.Stream { return m.peers.follow(ctx, at) },
	})
	m.observer = controller.NewObserver(m.view, time.Now)
	m.events = catalog.NewEventQueue(id, m.store.Events, s.Log)
	m.closed = publish.NewClosed(func() string { return cmp.Or(m.view.State().Servers.Get(id).GetMeta().GetName(), id) }, m.events)
	m.peers = &peers{
		server: func(id string) *argonv1.Server { return m.view.State().Servers.Get(id) },
		config: s.member.ClientTLS,
		links:  dataLinks{now: time.Now},
	}
	m.secrets = &secret.Keys{Dir: secret.Dir(s.paths.dir), Ask: m.askSecretKey}
	apps, err := newAppImages(s.paths, m.settings)
	if err != nil {
		return nil, err
	}
	apps.transport = fetch.NewTransport(func() fetch.Policy { return importPolicy(m.view.State()) })
	downloads := &http.Client{Transport: apps.transport}
	if m.images, err = image.NewStore(image.Options{Dir: s.paths.images(), HTTP: downloads, Free: host.FreeIn, Apps: apps, Log: s.Log}); err != nil {
		return nil, err
	}
	if m.disks, err = s.openDisks(ctx, clusterID, own, m.images); err != nil {
		return nil, err
	}
	m.replicas = &m.disks.replicas
	guestPorts := publish.NewGuests(id)
	m.ports = s.newPorts(m, guestPorts)
	m.networks = newNetworks(id, s.Address, s.paths.wireguardKey(), m.view, s.nics, s.Log)
	served := metrics.NewVolumes(m.view.State)
	meeting := &mirror.Meeting{Timeout: meetTimeout}
	store := &mirror.Store{
		ServerID: id, ClusterID: clusterID, Replicas: m.replicas, Connect: m.peers.dialData,
		Catalog: volumeRecords{m.store}, View: volumeView{m.view}, Group: meeting, Note: volumeNotes(m.events, m.view), Log: s.Log,
		Servers: func() int { return m.view.State().Servers.Len() }, // whoever attaches knows the volume from there
	}
	files, err := s.openLocal(m)
	if err != nil {
		return nil, errors.Join(err, m.replicas.Close())
	}
	stores := volume.Stores{argonv1.VolumeStore_VOLUME_STORE_MIRROR: store, argonv1.VolumeStore_VOLUME_STORE_LOCAL: files}
	m.volumes = &volumes{
		stores: stores, mirror: store, meeting: meeting, paths: s.paths, log: s.Log,
		sockets: &sockets{keeper: s.keeper, owner: s.users.Of, log: s.Log},
		ending:  func() bool { return ctx.Err() != nil },
		metrics: served,
	}
	var copies hypervisor.Hypervisor
	if s.runner != nil {
		if copies, m.containers, err = s.newContainers(m); err != nil {
			return nil, errors.Join(err, m.replicas.Close())
		}
	}
	m.transport = s.newTransport(m)
	m.agent = agent.New(agent.Options{
		ServerID: id, Store: m.store, View: m.view, Gate: m.gate,
		Volumes:    m.volumes,
		Replicas:   replicas{stores, store, m.replicas, s.paths.leftovers()},
		Space:      space{m.disks, stores, s.paths.images(), s.workloads(m)},
		Images:     imageCopies{m.images, m.replicas, m.peers, s.paths, s.Log},
		Ports:      guestPorts,
		Networks:   m.networks,
		Dirs:       guestDirs{s.paths},
		Seeds:      seeds{m.secretsOf},
		Hypervisor: s.Hypervisor, Containers: copies,
		Transport: m.transport,
		Passed:    s.metrics.Passed, StartLimit: s.StartLimit,
		Now: time.Now, Log: s.Log,
	})
	m.volumes.agent = m.agent
	m.disks.found = m.agent.ReplicaFound
	wanted := func(ctx context.Context) (*clientv3.Client, error) { return s.member.Membership.AppClient(ctx, m.view) }
	m.contract = &services.Contract{Keys: wanted, Log: s.Log}
	m.messages = s.newMesh(m, clusterID, wanted)
	m.data = s.newDataPort(m, clusterID)
	s.metrics.Add(served, metrics.Parts{
		ServerID: id, State: m.view.State, Behind: m.view.Behind,
		Load: m.agent.Load, Events: m.events.Len,
	})
	return m, nil
}

// newPorts makes what serves the published ports.
func (s *server) newPorts(m *memberParts, guestPorts *publish.Guests) *network.Ports {
	return network.NewPorts(network.Options{
		Address: s.Address, ServerID: s.member.ID(),
		Published: func() ([]network.Publication, <-chan struct{}) {
			changed := m.view.ChangedAmong(catalog.KindMachine)
			return publish.Publications(m.view.State()), changed
		},
		LocalPort: guestPorts.Lookup,
		Rate: func(machineID string) uint64 {
			return m.view.State().Machines.Get(machineID).GetSpec().GetLimits().GetNetworkBytesPerSecond()
		},
		Dial: func(ctx context.Context, serverID string) (net.Conn, error) {
			return m.peers.dialData(ctx, serverID, network.ALPN)
		},
		Busy: m.closed.Busy,
		Log:  s.Log,
	})
}

// newTransport makes what brings guests' states to other servers.
func (s *server) newTransport(m *memberParts) *transport.Transport {
	return transport.New(transport.Options{
		Dial: func(ctx context.Context, serverID string) (net.Conn, error) {
			return m.peers.dialData(ctx, serverID, transport.ALPN)
		},
		Awaits: func(ctx context.Context, from, guestID string) error { return m.agent.Awaits(ctx, from, guestID) },
		Dir:    s.paths.machine, Log: s.Log,
	})
}

func (s *server) workloads(m *memberParts) *workloads {
	if s.guests == nil {
		return nil
	}
	return &workloads{serverID: m.serverID, runner: s.guests, state: m.view.State, volumes: m.volumes.metrics}
}

// newReport makes what keeps this server's record true.
func (s *server) newReport(m *memberParts) *serverstatus.Reporter {
	return &serverstatus.Reporter{
		ServerID: s.member.ID(), Store: m.store, View: m.view, Events: m.events,
		Observe: func() (*argonv1.Server, error) {
			capacity, used, err := s.resources.Measure()
			if free, total := record.Space(m.view.State().Servers.Get(s.member.ID()), s.disks.Measure()); err == nil {
				capacity.DiskBytes, used.DiskBytes = total, total-free
			}
			busy, busyErr := s.busy.Percent(time.Now())
			processor, called := host.Processor()
			observed := &argonv1.Server{
				Capacity: capacity, Used: used, Version: s.Version(),
				Containment: s.Containment, Confinement: s.Confinement, NoOutboundReason: s.ClosedNetwork,
				ClosedPorts: m.closed.List(), DirectoryProblem: s.ballast.Problem(),
				Bridges: m.networks.bridges(),
				Nics:    m.networks.listNICs(), Encryption: m.networks.encryption(),
				HostAddresses: hostAddresses(s.Log),
				BusyPercent:   busy, CpuLevel: processor, CpuName: called,
			}
			record.SetCapability(observed, record.CapNetworks, m.networks.known())
			record.SetCapability(observed, record.CapVLANs, m.networks.vlans() == nil)
			record.SetCapability(observed, record.CapContainers, s.runner != nil && appsPossible() == nil)
			record.SetCapability(observed, record.CapTPM, tpm.Possible())
			return observed, errors.Join(err, busyErr)
		},
		PortsChanged: m.closed.Changed(), RoomChanged: s.ballast.Changed(), Log: s.Log,
	}
}

// close ends what does not end by itself.
func (m *memberParts) close(log *slog.Logger) {
	m.transport.Close()
	m.messages.Close()
	m.peers.close()
	if err := m.replicas.Close(); err != nil {
		log.Warn("closing the replicas", "err", err)
	}
}

// renewed tells the guard and the agent how long guests may run.
func (m *memberParts) renewed(ctx context.Context, s *server) func(time.Duration) {
	return func(until time.Duration) {
		if err := s.Guard.SetDeadline(ctx, until); err != nil {
			s.Log.Error("the guard was not told of the lease", "err", err)
		}
		m.networks.renewed(until)
		if left, held := m.gate.Renewed(until); held {
			s.metrics.LeaseRenewed(left)
		}
	}
}

func (s *server) openLocal(m *memberParts) (*local.Store, error) {
	return local.Open(local.Options{
		ServerID: s.member.ID(), FS: layer.OS{}, Dir: s.paths.local(), RunDir: filepath.Dir(s.paths.nbd("x")), ReserveBytes: host.KeepFree,
		Catalog: volumeRecords{m.store}, View: volumeView{m.view}, Note: volumeNotes(m.events, m.view), Log: s.Log,
	})
}

// anyIncarnation is one of so many that none comes twice, with room to grow.
func anyIncarnation() uint64 { return rand.Uint64N(1<<63-1) + 1 }

// newDataPort leads what other servers send to the replicas and to the guests.
func (s *server) newDataPort(m *memberParts, clusterID string) *dataPort {
	replicas := func(ctx context.Context, conn *tls.Conn, serverID string) {
		server := m.view.State().Servers.Get(serverID)
		peer := mirror.Peer{ServerID: serverID, MayInspect: server != nil && !record.Confined(server)}
		if err := m.volumes.mirror.Serve(ctx, conn, peer); err != nil {
			s.Log.Debug("a holder's connection ended", "server", serverID, "err", err)
		}
	}
	serve := map[string]func(context.Context, *tls.Conn, string){
		transport.ALPN: m.transport.Serve,
		network.ALPN:   func(ctx context.Context, conn *tls.Conn, _ string) { m.ports.ServeTunnel(ctx, conn) },
		wire.Protocol:  replicas,
		bus.ALPN: func(ctx context.Context, conn *tls.Conn, serverID string) {
			if err := m.serveMessageTunnel(ctx, conn, serverID); err != nil {
				s.Log.Debug("NATS tunnel ended", "server", serverID, "err", err)
			}
		},
	}
	return &dataPort{
		config:  s.member.ServerTLS(tls.RequireAndVerifyClientCert, wire.Protocol, network.ALPN, transport.ALPN, bus.ALPN),
		allow:   m.allow,
		barred:  m.barred,
		limited: func(serverID string) bool { return limitedServer(m.view.State(), serverID) },
		pending: s.member.Pending(),
		serve:   serve,
		log:     s.Log,
	}
}

// allow is allowServer by what the catalog says now, where the view may be behind:
// the peer may have joined a moment ago.
func (m *memberParts) allow(ctx context.Context, state tls.ConnectionState) (string, error) {
	id, err := allowServer(m.view.State(), state)
	if err == nil {
		return id, nil
	}
	if err := m.view.Sync(ctx); err != nil {
		return "", fmt.Errorf("looking whether the peer is a server of this cluster: %w", err)
	}
	return allowServer(m.view.State(), state)
}

// barred is allowServer for a peer that the view has known.
func (m *memberParts) barred(state tls.ConnectionState) (bool, <-chan struct{}) {
	changed := m.view.Changed()
	_, err := allowServer(m.view.State(), state)
	return err != nil, changed
}

// allowServer refuses whoever is not a server of this cluster any more.
func allowServer(st *catalog.State, state tls.ConnectionState) (string, error) {
	id, err := pki.PeerIdentity(state)
	if err != nil {
		return "", err
	}
	if st == nil {
		return "", errors.New("the catalog was not read yet")
	}
	s := st.Servers.Get(id.ID)
	if id.Kind != pki.KindServer || s == nil || s.GetCertificateSerial() != id.Serial {
		return "", fmt.Errorf("%s is not a server of this cluster", id.ID)
	}
	return id.ID, nil
}

// rpcParts are what the API's handlers get to see.
func (s *server) rpcParts(m *memberParts) *rpc.Parts {
	return &rpc.Parts{
		ServerID: s.member.ID(), Store: m.store, View: m.view, Ledgers: placement.NewLedgers(m.view), Lost: m.observer.Lost,
		Members: s.member.Admin(), Images: m.images, Disks: m.disks, Volumes: m.volumes,
		Consoles: consoles{m.agent, s.paths}, Guests: guests{m.agent}, Copies: copies{m.containers, m.agent, func(ctx context.Context) (*clientv3.Client, error) { return s.member.Membership.AppClient(ctx, m.view) }, m.view}, Peers: m.peers, Route: fabric.Route, Secrets: m.secrets,
		RunID: s.member.Lease.RunID, HasKeys: func(ctx context.Context, id string) (bool, error) {
			return s.member.Membership.HasKeys(ctx, m.view, id)
		},
		Now: time.Now, Log: s.Log, SignCertificate: m.signCertificate,
	}
}

// consoles opens the consoles of this server's guests; see rpc.Consoles.
type consoles struct {
	agent *agent.Agent
	paths paths
}

// Kept implements rpc.Consoles.
func (c consoles) Kept(machineID string) ([]byte, error) {
	return os.ReadFile(c.paths.console(machineID))
}

func (c consoles) Open(ctx context.Context, machineID string) (io.ReadWriteCloser, error) {
	g, err := c.agent.Guest(machineID)
	if errors.Is(err, machine.ErrNotHere) {
		return nil, fs.ErrNotExist
	}
	if err != nil {
		return nil, err
	}
	return g.Console(ctx)
}
