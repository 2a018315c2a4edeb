package simcluster

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/agent/storage"
	agentvolume "github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// This file simulates the parts of a server that need the kernel, other processes or the Internet.

const diskBytes = 100 << 30

// stub implements the agent's lease gate, ports, networks and cloud-init seeds.
type stub struct{}

func (stub) Allowed(int64) bool               { return true }
func (stub) Close(string)                     {}
func (stub) Release(*catalogv1.Machine) error { return nil }

func (stub) Write(context.Context, string, *catalogv1.Machine) (string, error) { return "", nil }

func (stub) Open(context.Context, *catalogv1.Machine, string) ([]hypervisor.Port, error) {
	return nil, nil
}

func (stub) Plug(*catalogv1.Machine, *argonv1.NetworkInterface, hypervisor.NetworkKind) (hypervisor.Network, error) {
	return hypervisor.Network{}, nil
}

// space reports a store's replicas on a disk that never fills.
type space struct{ store volume.Store }

func (space) Disks() []*argonv1.Disk    { return []*argonv1.Disk{{Encrypted: true}} }
func (space) Retire(string, bool) error { return nil }

func (s space) Measure() (*argonv1.Usage, error) {
	disk := &argonv1.DiskUsage{Name: record.MainDisk, FreeBytes: diskBytes, TotalBytes: diskBytes}
	return &argonv1.Usage{Disks: []*argonv1.DiskUsage{disk}, Replicas: storage.MeasureReplicas(s.store)}, nil
}

// machines is a hypervisor that reports KVM, so that tenants need no grant for emulation.
type machines struct{ *fake.Hypervisor }

func (machines) Probe(context.Context) (hypervisor.Probe, error) {
	return hypervisor.Probe{Acceleration: hypervisor.KVM}, nil
}

// containers runs containers that behave like test/program. A container with arguments exits after a
// second, and fails if the argument is "fail".
type containers struct{ *fake.Hypervisor }

func (h containers) Capabilities() hypervisor.Capabilities {
	c := h.Hypervisor.Capabilities()
	c.Kinds = []hypervisor.Kind{hypervisor.KindContainer}
	return c
}

func (h containers) Start(ctx context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	started, err := h.Hypervisor.Start(ctx, spec)
	if err != nil {
		return nil, err
	}
	g := started.(*fake.Guest)
	if spec.Container.ImageID != "" && len(spec.Container.Arguments) > 0 {
		g.Set(hypervisor.Status{State: hypervisor.Running, Unhealthy: true})
		time.AfterFunc(time.Second, g.Exit)
	}
	return container{g}, nil
}

func (h containers) Adopt(ctx context.Context, id string) (hypervisor.Guest, error) {
	g, err := h.Hypervisor.Adopt(ctx, id)
	if err != nil {
		return nil, err
	}
	return container{g.(*fake.Guest)}, nil
}

type container struct{ *fake.Guest }

func (c container) PowerDown(ctx context.Context) error       { return c.Kill(ctx) }
func (container) ReloadSecrets(context.Context, string) error { return nil }

func (c container) Code() int {
	if slices.Contains(c.Spec().Container.Arguments, "fail") {
		return 3
	}
	return 0
}

// volumes attaches real volumes, but serves no NBD sockets. Imports of raw disks therefore fail
// after they have created their volumes.
type volumes struct {
	*mirror.Barrier
	stores volume.Attacher
}

func (v volumes) Attach(ctx context.Context, req agentvolume.AttachRequest) (agentvolume.Attachment, error) {
	a, err := v.stores.Attach(ctx, req.AttachRequest)
	if errors.Is(err, volume.ErrDeposed) {
		return nil, fmt.Errorf("%w: %w", reconcile.ErrStale, err)
	}
	if err != nil {
		return nil, err
	}
	return attachment{a, req.VolumeID}, nil
}

func (volumes) StandBy(_ context.Context, volumeID, _ string, _ int64) (agentvolume.Attachment, error) {
	s := standby{ready: make(chan struct{}), done: make(chan struct{})}
	s.end = sync.OnceFunc(func() { close(s.done) })
	close(s.ready)
	return attachment{&s, volumeID}, nil
}

type attachment struct {
	volume.Attachment
	id string
}

func (a attachment) Disk() hypervisor.Disk { return hypervisor.Disk{Socket: a.id, Export: a.id} }
func (a attachment) Device() volume.Device { return a.Attachment }

// standby is the disk of a guest that awaits a live migration. It receives no I/O.
type standby struct {
	volume.Device
	ready, done chan struct{}
	end         func()
}

func (s *standby) Ready() <-chan struct{}         { return s.ready }
func (s *standby) Done() <-chan struct{}          { return s.done }
func (s *standby) Err() error                     { return nil }
func (s *standby) Abandon()                       { s.end() }
func (s *standby) Detach(context.Context) error   { s.end(); return nil }
func (s *standby) Status() *argonv1.PrimaryStatus { return &argonv1.PrimaryStatus{} }

// registry implements image.Apps. Every reference exists, and every file is a valid app image.
type registry struct{}

func (registry) CheckLogin(context.Context, string, image.Login) error { return nil }

func (registry) Disk(_ context.Context, _ image.Format, _ string, disk *os.File) error {
	return disk.Truncate(1 << 20)
}

func (registry) RestoreRoot(context.Context, io.Reader, image.Root, *os.File) ([]string, error) {
	return nil, errors.ErrUnsupported
}

func (registry) Digest(_ context.Context, reference string, _ image.Login) (string, error) {
	return digest(reference), nil
}

func (registry) Pack(_, name string, wanted []argonv1.Architecture, w io.Writer) (image.AppInfo, error) {
	_, err := fmt.Fprintln(w, name)
	return image.AppInfo{Architectures: wanted, Config: &argonv1.ImageConfig{}, Digest: digest(name)}, err
}

func (r registry) Pull(
	_ context.Context, reference string, _ image.Login, wanted []argonv1.Architecture, w io.Writer,
) (image.AppInfo, error) {
	return r.Pack("", reference, wanted, w)
}

func digest(name string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(name))) }
