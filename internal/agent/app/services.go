package app

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/app/containerdriver"
	"github.com/argon-cluster/argon/internal/app/credential"
	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/host/nofollow"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share"
)

// Options configures Services.
type Options struct {
	ServerID string
	View     *catalog.View
	Peers    *peer.Clients
	// Keys decrypts the seed of the app CA.
	Keys *secret.Keys
	// Etcd returns a client of the etcd cluster that stores app data, and starts that cluster if
	// necessary.
	Etcd func(context.Context) (*clientv3.Client, error)
	// HasConfinedCertificate reports whether this server's certificate is that of a confined server.
	HasConfinedCertificate func() bool
	Log                    *slog.Logger
}

// Services provides the cluster services to the app instances on this server.
type Services struct {
	o               Options
	clusterServices *services.Server
	messages        *bus.Router
	shareUsage      shareUsage
}

// NewServices returns Services. The caller must call Close.
func NewServices(o Options) *Services {
	lease := func() time.Duration { return record.Lease(o.View.State().Cluster.GetSettings()) }
	return &Services{o: o, clusterServices: &services.Server{AppEtcd: o.Etcd, Lease: lease, Log: o.Log}, messages: newRouter(o)}
}

// Close stops this server's message brokers.
func (s *Services) Close() { s.messages.Close() }

// ServeInstance provides the cluster services to an app instance, on sockets in its container.
func (s *Services) ServeInstance(_ context.Context, guestDir, instanceID string) (containerdriver.Service, error) {
	st := s.o.View.State()
	c := st.Machines.Get(instanceID)
	if c.GetInstanceOf() == nil {
		return containerdriver.Service{}, fmt.Errorf("unknown instance %s", instanceID)
	}
	who := identify(st, c)
	dir, socketDir, err := makeServiceDirs(guestDir)
	if err != nil {
		return containerdriver.Service{}, err
	}
	client := bus.Client{InstanceID: instanceID, Account: appplan.Account(st, c)}
	sockets := map[string]func(context.Context, net.Listener) error{
		services.SocketName: func(ctx context.Context, l net.Listener) error { return s.clusterServices.Serve(ctx, l, who) },
		bus.SocketName:      func(ctx context.Context, l net.Listener) error { return s.messages.Serve(ctx, l, client) },
	}
	service := containerdriver.Service{
		Dir: dir, Path: services.Dir, SocketDir: socketDir, Environment: who.Environment(),
		Ports: map[uint16]string{services.LocalPort: services.SocketName, bus.LocalPort: bus.SocketName},
	}
	if c.GetSpec().GetContainer().GetApiAccess() {
		service.Ports[apiLocalPort], sockets[apiSocket] = apiSocket, s.serveAPITunnels
	}
	if c.GetSpec().GetContainer().GetBus() {
		if err := s.addBusServices(&service, sockets, c.GetMeta().GetProject()); err != nil {
			return containerdriver.Service{}, err
		}
	}
	if record.IsFileServer(c.GetSpec()) {
		if err := s.addFileServerServices(&service, sockets, c); err != nil {
			return containerdriver.Service{}, err
		}
	}
	if at := record.ServerMount(c.GetSpec()); at != nil {
		service.ServerMount, service.Command = at.GetPath(), []string{share.BinaryPath, "share", "hold"}
		if err := mountArgon(&service, share.BinaryPath); err != nil {
			return containerdriver.Service{}, err
		}
	}
	if socketDir != dir {
		service.Sockets = slices.Sorted(maps.Keys(sockets))
	}
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	log := s.o.Log.With("app", who.App, "instance", who.Index)
	serving.Go(credential.Keep(ctx, dir, log, func(ctx context.Context) (time.Time, error) {
		return s.renewCertificate(ctx, dir, instanceID)
	}))
	service.Stop = func() { cancel(); serving.Wait() }
	for name, serve := range sockets {
		socket, err := nofollow.Listen(filepath.Join(socketDir, name))
		if err != nil {
			service.Stop()
			return containerdriver.Service{}, err
		}
		serving.Go(func() { // This runs until the instance exits.
			if err := serve(ctx, socket); err != nil && ctx.Err() == nil {
				log.Error("stopped serving a container socket; restart the app", "socket", name, "err", err)
			}
		})
	}
	return service, nil
}

// makeServiceDirs creates the directory that a container sees, and the one with the daemon's sockets. They are the same for a
// container that was started before shims relayed sockets.
func makeServiceDirs(guestDir string) (dir, socketDir string, err error) {
	dir, socketDir = filepath.Join(guestDir, "argon"), filepath.Join(guestDir, "relay")
	_, dirErr := os.Stat(dir)
	if _, err := os.Stat(socketDir); dirErr == nil && errors.Is(err, fs.ErrNotExist) {
		return dir, dir, nil
	}
	if err := os.MkdirAll(socketDir, 0o755); err != nil {
		return "", "", err
	}
	return dir, socketDir, os.MkdirAll(dir, 0o755)
}

// identify returns the identity that is exposed to an instance.
func identify(st *catalog.State, c *catalogv1.Machine) services.Instance {
	on := st.Servers.Get(c.GetAssignment().GetServerId())
	who := services.Instance{
		AppID: c.GetInstanceOf().GetAppId(), App: c.GetInstanceOf().GetApp(), Index: int(c.GetInstanceOf().GetNumber()),
		Epoch: c.GetAssignment().GetEpoch(), Server: on.GetMeta().GetName(), Zone: on.GetZone(),
	}
	if app := st.Apps.Get(who.AppID); app != nil {
		who.Instances = len(appplan.Slots(st, app))
	}
	return who
}
