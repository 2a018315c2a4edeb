package simcluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"syscall"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/agent/imagestore"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file connects the servers to each other in memory.

func plainHTTP2() *http.Protocols {
	var p http.Protocols
	p.SetUnencryptedHTTP2(true)
	return &p
}

// peers implements rpc.Peers and machine.Transport.
type peers struct {
	cluster *Cluster
	client  *http.Client
}

func newPeers(c *Cluster) peers {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		s := c.servers[strings.TrimSuffix(address, ":80")]
		if s == nil {
			return nil, fmt.Errorf("server %s is not part of the cluster", address)
		}
		return s.daemon.Load().peer.DialContext(ctx)
	}
	transport := &http.Transport{Protocols: plainHTTP2(), DialContext: dial}
	return peers{c, &http.Client{Transport: client.WithCancellation(transport)}}
}

func (p peers) API(id string) (*url.URL, http.RoundTripper, error) {
	return &url.URL{Scheme: "http", Host: id}, p.client.Transport, nil
}

// Open connects to a guest that awaits a live migration.
func (p peers) Open(ctx context.Context, serverID, guestID string) (net.Conn, error) {
	g, err := p.cluster.servers[serverID].machines.Adopt(ctx, guestID)
	if err != nil {
		return nil, err
	}
	slow := func(ctx context.Context, _ string) error { return backoff.Sleep(ctx, 200*time.Millisecond) }
	return &fake.MigrationConn{To: g.(*fake.Guest), At: slow}, nil
}

// directMirror is a mirror store whose primaries call remote replicas directly. The workers of a real
// connection wait on a mutex, which would stop the bubble's clock.
type directMirror struct {
	*mirror.Store
	cluster *Cluster
}

func (m directMirror) Attach(ctx context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	o := mirror.Options{
		VolumeID: req.VolumeID, Epoch: req.Epoch, MoveAttempt: req.MoveAttempt, Config: mirror.DefaultConfig(),
		Primary: volume.Primary{ServerID: m.ServerID, MachineID: req.MachineID}, Group: mirror.NoBarrier{},
		Catalog: m.Catalog, View: m.View, Dialer: m, Note: func(volume.Note) {}, Log: m.Log,
	}
	o.Config.Continue = req.GuestRuns
	if req.MachineID != "" {
		o.Group = m.Group
	}
	a, err := mirror.Attach(ctx, o)
	if err != nil {
		return nil, err
	}
	return a, nil
}

func (m directMirror) Dial(
	ctx context.Context, v *catalogv1.Volume, r *argonv1.Replica, epoch uint64,
) (mirror.Link, wire.Info, error) {
	other := m.cluster.servers[r.GetServerId()].daemon.Load()
	if other.running.Err() != nil {
		return nil, wire.Info{}, syscall.ECONNREFUSED
	}
	return other.mirror.Dial(ctx, v, r, epoch)
}

func noDataPort(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }

// images copies an image between servers with a hard link.
type images struct {
	imagestore.Store
	cluster *Cluster
}

// Unpack only takes time, because simulated containers have no files.
func (images) Unpack(ctx context.Context, _ string, _ func(int64)) error {
	return backoff.Sleep(ctx, time.Second)
}

func (s images) Fetch(_ context.Context, i *catalogv1.Image, from []*argonv1.Server, _ func(int64, int64)) error {
	id := i.GetMeta().GetId()
	for _, server := range from {
		source := s.cluster.servers[server.GetMeta().GetId()].daemon.Load().images
		if err := os.Link(source.Path(id), s.Images.Path(id)); err == nil || errors.Is(err, fs.ErrExist) {
			return nil
		}
	}
	return fmt.Errorf("no server has image %s", id)
}

// releaseFloatingIPs acknowledges that the server no longer answers for the addresses that leave it.
func (d *daemon) releaseFloatingIPs(ctx context.Context) error {
	for backoff.Sleep(ctx, time.Second) == nil {
		for a := range d.parts.View.State().FloatingIPsLeaving(d.id) {
			a = proto.CloneOf(a)
			record.AcknowledgeRelease(a, d.id)
			_ = d.parts.Store.FloatingIPs.Put(ctx, a) // The next pass tries again.
		}
	}
	return nil
}
