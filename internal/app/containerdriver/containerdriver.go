// Package containerdriver is the hypervisor driver for app instances and system containers.
//
// It translates a guest's spec to a container spec and configures the container's network
// interfaces. Running containers belongs in internal/app/container, and the caller supplies the
// images.
package containerdriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
	"github.com/argon-cluster/argon/internal/share/hostmount"
)

// Options configures a Hypervisor.
type Options struct {
	// Runner manages the containers' processes, and no others.
	Runner proc.Runner
	Engine *container.Engine
	// Dir returns a guest's directory, which only root can write to.
	Dir func(guestID string) string
	// Image returns the unpacked tree of an image that is stored on this server.
	Image func(ctx context.Context, imageID string) (rootfs.Tree, error)
	// Serve starts the cluster services for a guest. They run until Service.Stop is called.
	Serve func(ctx context.Context, guestID string) (Service, error)
	// Secrets adds a starting guest's secret environment variables and files to its spec.
	Secrets func(ctx context.Context, guestID string, to *container.Spec) error
	// Shares adds the shares that a starting guest mounts to its spec.
	Shares func(ctx context.Context, guestID string, to *container.Spec) error
	// OpenHostNetwork lets the container of the shim with this PID use the server's loopback addresses and low ports.
	OpenHostNetwork func(guestID string, pid int) error
	// ServerMounts holds the mounts that Service.ServerMount requests.
	ServerMounts *hostmount.Table
	Log          *slog.Logger
}

// Service describes the cluster services of one guest.
type Service struct {
	// Dir is the host directory that is mounted at Path in the container. The mount is read-only.
	// The container must not be able to modify the directory, because the daemon and the shim
	// access it as root.
	Dir, Path string
	// Mounts are additional mounts for the guest.
	Mounts      []container.Mount
	Environment []string
	// SocketDir holds the daemon's sockets. The shim relays those named in Sockets to Dir. Ports maps the guest's loopback ports
	// to the names of sockets.
	SocketDir string
	Sockets   []string
	Ports     map[uint16]string
	// FileServer is true if the guest is the file server of a share.
	FileServer bool
	// ServerMount, if set, is the path on the server at which the guest's only share is mounted too.
	ServerMount string
	// Command, if set, replaces the command in the guest's spec.
	Command []string
	Stop    func()
}

// Hypervisor implements hypervisor.Hypervisor for containers.
type Hypervisor struct{ opts Options }

// New returns a Hypervisor.
func New(o Options) *Hypervisor { return &Hypervisor{o} }

// Probe implements hypervisor.Hypervisor.
func (h *Hypervisor) Probe(context.Context) (hypervisor.Probe, error) {
	return hypervisor.Probe{Acceleration: hypervisor.Host}, nil
}

// Capabilities implements hypervisor.Hypervisor.
func (h *Hypervisor) Capabilities() hypervisor.Capabilities {
	return hypervisor.Capabilities{
		Kinds: []hypervisor.Kind{hypervisor.KindContainer},
		Disks: []hypervisor.DiskKind{hypervisor.NBD}, Networks: []hypervisor.NetworkKind{hypervisor.Veth},
	}
}

// Start implements hypervisor.Hypervisor.
func (h *Hypervisor) Start(ctx context.Context, s hypervisor.Spec) (_ hypervisor.Guest, err error) {
	if err := h.Capabilities().Check(s); err != nil {
		return nil, err
	}
	if s.Container.Options.System {
		return h.startSystem(ctx, s)
	}
	image, err := h.opts.Image(ctx, s.Container.ImageID)
	if err != nil {
		return nil, err
	}
	service, err := h.opts.Serve(ctx, s.ID)
	if err != nil {
		return nil, fmt.Errorf("start cluster services for the app instance: %w", err)
	}
	defer func() {
		if err != nil {
			service.Stop()
		}
	}()
	spec := specOf(s, image, service)
	if err := h.opts.Secrets(ctx, s.ID, &spec); err != nil {
		return nil, err
	}
	if err := h.opts.Shares(ctx, s.ID, &spec); err != nil {
		return nil, err
	}
	return h.start(ctx, spec, s.Networks, service)
}

// start creates a container, connects its NICs and starts it.
func (h *Hypervisor) start(
	ctx context.Context, spec container.Spec, nics []hypervisor.Network, service Service,
) (hypervisor.Guest, error) {
	var held *namespaces
	spec.Connect = func(pid int) (err error) {
		if held, err = openNamespaces(pid, len(spec.Shares) > 0); err != nil {
			return err
		}
		if spec.HostNetwork {
			return h.opts.OpenHostNetwork(spec.ID, pid)
		}
		for _, n := range nics {
			err = errors.Join(err, attachNIC(pid, n))
		}
		if err == nil && len(spec.Shares) > 0 && !spec.FileServer {
			err = held.restrictToRoot()
		}
		return err
	}
	c, err := h.opts.Engine.Create(ctx, spec)
	if err != nil {
		held.release()
		return nil, err
	}
	err = h.mountOnServer(c, service.ServerMount)
	g := h.guest(ctx, c, service, held)
	if err == nil {
		err = c.Start(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, g.Kill(context.WithoutCancel(ctx)))
	}
	return g, nil
}

// guest returns the guest for a container. held may be nil.
func (h *Hypervisor) guest(ctx context.Context, c *container.Container, s Service, held *namespaces) *guest {
	go func() {
		<-c.Done()
		s.Stop()
	}()
	done := make(chan struct{})
	g := &guest{Container: c, driver: h, done: done}
	if h.isSystem(c.ID()) {
		g.console = h.newConsole(ctx, c)
	}
	go func() { // This goroutine ends with the container, and Done waits for it.
		defer close(done)
		var helpers sync.WaitGroup
		if s.ServerMount != "" {
			helpers.Go(func() { h.keepOnServer(c, s.ServerMount) })
		}
		if g.console != nil {
			helpers.Go(func() { g.console.Run(context.Background(), c.Done()) })
		}
		held.awaitExit(c.Done())
		helpers.Wait()
		held.release()
	}()
	return g
}

// specOf converts a guest's spec to a container spec.
func specOf(s hypervisor.Spec, image rootfs.Tree, service Service) container.Spec {
	is := container.Spec{
		ID: s.ID, Root: image.Root, LargeIDs: image.LargeIDs, Args: argsOf(s.Container, image),
		Env:      slices.Concat(image.Config.Env, service.Environment, s.Container.Environment),
		WorkDir:  filepath.Join("/", cmp.Or(s.Container.WorkDir, image.Config.WorkingDir)),
		User:     cmp.Or(s.Container.User, image.Config.User),
		Hostname: s.Name, ReadOnly: s.Container.ReadOnly, Terminal: s.Container.Terminal,
		StopSignal: cmp.Or(s.Container.StopSignal, image.Config.StopSignal),
		LayerBytes: s.Container.LayerBytes, PidsLimit: s.Container.PidsLimit, Options: s.Container.Options, FileServer: service.FileServer,
		Limits: cgroup.Limits{CPUPercent: s.Limits.CPUPercent, CPUWeight: s.Limits.CPUWeight, MemoryBytes: uint64(s.MemoryBytes)},
	}
	if service.Dir != "" {
		is.Mounts = slices.Concat([]container.Mount{{Source: service.Dir, Target: service.Path, ReadOnly: true}}, service.Mounts)
	}
	if h := s.Container.Health; h != nil {
		is.Health = &container.Health{
			HTTP: h.HTTPPath, Port: h.Port, Args: h.Command, Every: h.Interval, Timeout: h.Timeout, Retries: h.Retries,
			StartPeriod: h.StartPeriod, StartInterval: h.StartInterval, Liveness: h.Liveness, StopTimeout: h.StopTimeout,
		}
	}
	if service.Command != nil {
		is.Args = service.Command
	}
	if is.Files = resolverFiles(s); is.HostNetwork {
		service.Ports = nil // All of the server's processes could use the relays.
	}
	for port, socket := range service.Ports {
		is.Relays = append(is.Relays, container.Relay{Port: port, Socket: filepath.Join(service.SocketDir, socket)})
	}
	for _, name := range service.Sockets {
		r := container.Relay{Path: filepath.Join(service.Dir, name), Socket: filepath.Join(service.SocketDir, name)}
		is.Relays = append(is.Relays, r)
	}
	for _, m := range s.Container.Mounts {
		if m.Disk < len(s.Disks) {
			d := s.Disks[m.Disk]
			is.Mounts = append(is.Mounts, container.Mount{
				Source: d.Socket, Target: m.Path, ReadOnly: m.ReadOnly, FileSystem: m.FileSystem, NoCopy: m.NoCopy,
				SubPath: m.SubPath, Optional: m.Optional,
			})
		}
	}
	return is
}

// argsOf returns the guest's command line. The command defaults to the image's entrypoint, and a
// command of one empty string removes that entrypoint.
func argsOf(c *hypervisor.Container, image rootfs.Tree) []string {
	if slices.Equal(c.Command, []string{""}) {
		image.Config.Entrypoint = nil
	} else if len(c.Command) > 0 {
		return slices.Concat(c.Command, c.Arguments)
	}
	return image.Args(c.Arguments)
}

// Adopt implements hypervisor.Hypervisor.
func (h *Hypervisor) Adopt(ctx context.Context, id string) (hypervisor.Guest, error) {
	c, err := h.opts.Engine.Find(ctx, id)
	if err != nil {
		return nil, err
	}
	s := Service{Stop: func() {}}
	if !h.isSystem(id) {
		if s, err = h.opts.Serve(ctx, id); err != nil {
			return nil, fmt.Errorf("start cluster services for %s: %w", id, err)
		}
	}
	held, _ := openNamespaces(c.PID(), hasShareMounts(c.PID())) // fails only if the container has just exited
	return h.guest(ctx, c, s, held), nil
}

// List implements hypervisor.Hypervisor.
func (h *Hypervisor) List(ctx context.Context) (ids []string, err error) {
	mounted := h.opts.ServerMounts.IDs() // read first, so that a starting container is not an orphan
	list, err := h.opts.Runner.List(ctx)
	for _, r := range list {
		ids = append(ids, r.ID)
	}
	if err == nil {
		h.unmountOrphans(mounted, ids)
	}
	return ids, err
}

// guest implements hypervisor.Guest and the optional interfaces Limiter, Grower, SecretReloader,
// Freezer and Publisher.
type guest struct {
	*container.Container
	driver *Hypervisor
	done   <-chan struct{}
	// console is nil unless the guest is a system container.
	console *serial.Console
}

// Done returns a channel that is closed when the container has exited and its NICs are gone.
func (g *guest) Done() <-chan struct{} { return g.done }

// Kill kills the container, and waits until Done is closed.
func (g *guest) Kill(ctx context.Context) error {
	if err := g.Container.Kill(ctx); err != nil {
		return err
	}
	select {
	case <-g.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (g *guest) Status(ctx context.Context) (hypervisor.Status, error) {
	s, failure, err := g.Health(ctx)
	if errors.Is(err, container.ErrEnded) {
		if final, ok := g.finalStatus(); ok {
			return final, nil
		}
	}
	switch {
	case err != nil:
		return hypervisor.Status{}, err
	case s == container.Created:
		return hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.NotStarted}, nil
	}
	return hypervisor.Status{State: hypervisor.Running, Unhealthy: s == container.Unhealthy, HealthFailure: failure}, nil
}

func (g *guest) Platform(context.Context) (hypervisor.Platform, error) {
	return hypervisor.Platform{Machine: "container"}, nil
}

func (g *guest) PowerDown(ctx context.Context) error  { return g.Terminate(ctx) }
func (g *guest) PressPower(ctx context.Context) error { return g.Terminate(ctx) }

func (g *guest) Reset(context.Context) error { return hypervisor.ErrUnsupported }
func (g *guest) Pause(context.Context) error { return hypervisor.ErrUnsupported }

// Resume starts a container that was created but never started. This happens when an earlier daemon
// process exits between the two steps.
func (g *guest) Resume(ctx context.Context) error { return g.Start(ctx) }

// ExitReason implements hypervisor.Guest.
func (g *guest) ExitReason() string {
	exit, err := g.Exit()
	switch {
	case err != nil:
		return ""
	case exit.Error != "":
		return exit.Error
	case exit.HealthFailure != "":
		return exit.HealthFailure
	case exit.OutOfMemory:
		return "out of memory"
	case exit.StorageFailure != "":
		return exit.StorageFailure
	case exit.Signal != "":
		return "signal " + exit.Signal
	}
	return fmt.Sprintf("exit status %d", exit.Code)
}

// SetLimits implements hypervisor.Limiter.
func (g *guest) SetLimits(ctx context.Context, l hypervisor.Limits) error {
	err := g.driver.opts.Runner.Limit(ctx, g.ID(), cgroup.Limits{CPUPercent: l.CPUPercent, CPUWeight: l.CPUWeight})
	if errors.Is(err, proc.ErrCannotLimit) {
		err = fmt.Errorf("%w: %w", hypervisor.ErrCannotLimit, err)
	}
	return err
}

// ReloadSecrets implements hypervisor.SecretReloader. It updates the container's secret files.
func (g *guest) ReloadSecrets(ctx context.Context, signal string) error {
	var now container.Spec
	if err := g.driver.opts.Secrets(ctx, g.ID(), &now); err != nil {
		return err
	}
	return g.UpdateFiles(ctx, now.Files, signal)
}

// GrowDisk implements hypervisor.Grower.
func (g *guest) GrowDisk(ctx context.Context, d hypervisor.Disk, bytes int64) error {
	if err := g.Grow(ctx, d.Socket, bytes); !errors.Is(err, container.ErrEnded) {
		return err
	}
	return nil // The next start mounts the volume at its new size.
}

// syncTimeout bounds the wait for a container's buffered writes before a snapshot.
const syncTimeout = time.Minute

// flushedError is a hypervisor.ErrNoAgent that describes the outcome of Freeze.
type flushedError struct{}

func (flushedError) Error() string { return "the container's volumes were flushed, but not frozen" }
func (flushedError) Unwrap() error { return hypervisor.ErrNoAgent }

// Freeze implements hypervisor.Freezer. It only flushes the volumes, and then returns ErrNoAgent.
// FIFREEZE outlives its caller and blocks writers uninterruptibly, so fencing could not kill a
// container whose volumes are frozen.
func (g *guest) Freeze(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := g.Sync(ctx); err != nil {
		return fmt.Errorf("flush volumes: %w", err)
	}
	return flushedError{}
}

// Thaw implements hypervisor.Freezer.
func (g *guest) Thaw(context.Context) error { return nil }

// SetPorts implements hypervisor.Publisher. It supports no forwarded ports, because the server
// reaches a container by its address.
func (g *guest) SetPorts(_ context.Context, wanted []hypervisor.Port) error {
	if len(wanted) > 0 {
		return hypervisor.ErrUnsupported
	}
	return nil
}

// Executor is a Guest that can execute commands.
type Executor interface {
	Exec(ctx context.Context, o container.ExecOptions) (container.Exit, error)
}

// Code returns the main process's exit code, or -1 if it is unknown or Argon has ended the container.
func (g *guest) Code() int {
	exit, err := g.Exit()
	if err != nil || exit.Error+exit.HealthFailure+exit.StorageFailure != "" || exit.At.IsZero() {
		return -1
	}
	return exit.Code
}
