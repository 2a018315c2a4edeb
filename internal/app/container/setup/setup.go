// Package setup prepares a container's environment (system mounts, root file system, volumes and
// injected files) and has runc create the container in it.
//
// The package holds the one-time startup work, which needs much more memory than the long-running
// shim, and serves the container's volumes, if any. The lifecycle of the container's processes
// belongs to container.RunShim, which starts the setup helper.
package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"sync/atomic"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/disk"
	"github.com/argon-cluster/argon/internal/app/container/link"
	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/host/nbddevice"
)

// serveVolume is the first argument of the helper's FUSE server subprocess. See disk.Serve.
const serveVolume = "volume"

// creator creates one container.
type creator struct {
	spec  container.Spec
	users runc.Users
	user  specs.User
	runc  *runc.Runner
	// ownsNetwork is container.CreateRequest.OwnsNetwork.
	ownsNetwork bool
	// warnings describe the options that could not be applied in full.
	warnings []string
	// serve holds the command-line arguments that start this executable as a volume's FUSE server.
	serve []string
	// devices allocates kernel NBD devices for volumes. It is nil if the kernel has no NBD support.
	devices *nbddevice.Devices
	// ioGroup is the cgroup of the processes that serve volumes.
	ioGroup *cgroup.IOGroup
	// storageNetwork is the open Spec.StorageNetwork, or nil. It stays open until the helper exits.
	storageNetwork *os.File
	log            io.Writer
}

// Run is the setup helper's main function. The shim starts it with container.SetupFD open. log
// receives the helper's diagnostics, not the container's output.
func Run(ctx context.Context, args []string, log io.Writer) error {
	debug.SetGCPercent(10) // the container's memory limit may be small
	if len(args) == 3 && args[0] == serveVolume {
		return disk.Serve(ctx, args[1], args[2], slog.New(slog.NewTextHandler(log, nil)))
	}
	if len(args) != 0 {
		return errors.New("unexpected arguments")
	}
	runtime.GOMAXPROCS(1)
	shim, err := link.Inherited(container.SetupFD)
	if err != nil {
		return err
	}
	defer shim.Close()
	made, mounts, err := handleCreate(shim, log)
	if err != nil {
		return shim.Send(container.SetupResponse{Error: err.Error()})
	}
	defer mounts.close(log)
	made.response.ServesVolumes = len(mounts.disks) > 0 || len(mounts.ceph) > 0
	err = shim.Send(made.response, made.files()...)
	link.CloseAll(made.files())
	if err != nil || !made.response.ServesVolumes {
		return err
	}
	main := &mainProcess{process: made.main, log: log}
	mounts.serveShares(main.kill)
	return serveVolumes(shim, main, mounts)
}

// handleCreate receives the shim's request and creates the container.
func handleCreate(shim link.Conn, log io.Writer) (*createdContainer, *mounts, error) {
	var req container.CreateRequest
	files, err := shim.Receive(&req)
	defer link.CloseAll(files) // so that the output pipes close when the main process exits
	if err != nil {
		return nil, nil, err
	}
	if len(files) != link.MaxFiles {
		return nil, nil, io.ErrUnexpectedEOF
	}
	var o container.ShimConfig
	if err := link.Read(files[0], &o); err != nil {
		return nil, nil, err
	}
	k := &creator{
		spec: o.Spec, users: req.Users, ownsNetwork: req.OwnsNetwork,
		serve: append(o.SetupCommand[1:len(o.SetupCommand):len(o.SetupCommand)], serveVolume), log: log,
	}
	return k.create(req.Dir, files[1], files[2])
}

// createdContainer is a container whose main process is waiting to be started.
type createdContainer struct {
	response container.SetupResponse
	main     *os.Process
	filesDir *os.File
	terminal *os.File // nil without a terminal
}

func (m *createdContainer) files() []*os.File {
	if m.terminal == nil {
		return []*os.File{m.filesDir}
	}
	return []*os.File{m.filesDir, m.terminal}
}

// create creates the container without starting its main process.
func (k *creator) create(dir string, stdout, stderr *os.File) (_ *createdContainer, _ *mounts, err error) {
	if err := k.prepareVolumes(); err != nil {
		return nil, nil, err
	}
	defer k.ioGroup.Close()
	if err := k.openStorageNetwork(); err != nil {
		return nil, nil, err
	}
	if k.runc, err = k.spec.NewRunner(k.users); err != nil {
		return nil, nil, err
	}
	if err := setupNamespaces(k.runc.Cgroup); err != nil {
		return nil, nil, err
	}
	if len(k.spec.Shares) > 0 {
		if err := protectDevices(); err != nil {
			return nil, nil, err
		}
	}
	ns, err := k.openUserNamespace()
	if err != nil {
		return nil, nil, err
	}
	defer ns.Close()
	var m *createdContainer
	mounts := &mounts{roots: map[string]string{}}
	if err = k.mountAll(mounts, dir, ns); err == nil {
		m, err = k.runcCreate(mounts, ns, stdout, stderr)
	}
	if err == nil {
		// From here on this process only serves volumes. It joins the I/O cgroup because it
		// reconnects the NBD devices, and kernel writeback depends on those connections.
		err = k.ioGroup.Enter()
	}
	if err != nil {
		mounts.close(k.log)
		return nil, nil, err
	}
	return m, mounts, nil
}

// mountAll mounts the container's root file system, directories, volumes and shares.
func (k *creator) mountAll(all *mounts, dir string, ns *os.File) (err error) {
	if k.spec.System {
		err = k.mountRootVolume(all, ns)
	} else {
		err = k.mountImage(dir, ns)
	}
	if err != nil {
		return err
	}
	if k.user, err = runc.FindUser(runc.Root, k.spec.User, k.spec.Groups...); err != nil {
		return err
	}
	return k.placeMounts(all, ns)
}

// runcCreate makes runc create the container.
func (k *creator) runcCreate(mounts *mounts, ns, stdout, stderr *os.File) (*createdContainer, error) {
	files, dir, err := k.placeFiles()
	if err != nil {
		return nil, err
	}
	m := &createdContainer{filesDir: dir}
	b, err := k.bundle(mounts, files, ns)
	if err == nil {
		m.main, m.terminal, err = k.createProcess(b, stdout, stderr)
	}
	if err == nil {
		err = k.configure(m.main)
	}
	if err != nil {
		_ = dir.Close()
		return nil, err
	}
	m.response = container.SetupResponse{PID: m.main.Pid, User: k.user, Warnings: k.warnings}
	return m, nil
}

// createProcess creates the main process, and its terminal if it has one.
func (k *creator) createProcess(b *specs.Spec, stdout, stderr *os.File) (_ *os.Process, terminal *os.File, err error) {
	var stdin *os.File
	pipes := []*os.File{stdout, stderr}
	if k.spec.StdinOpen {
		if stdin, err = endlessPipe(); err != nil {
			return nil, nil, fmt.Errorf("create stdin pipe: %w", err)
		}
		defer stdin.Close()
		pipes = append(pipes, stdin)
	}
	if err := k.users.Chown(k.user, pipes...); err != nil {
		return nil, nil, err
	}
	return k.runc.Create(b, [3]*os.File{stdin, stdout, stderr})
}

// endlessPipe returns a pipe that never reaches EOF, because its one descriptor is also a writer.
func endlessPipe() (*os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer link.CloseAll([]*os.File{r, w})
	return os.OpenFile(filetree.PathOf(r), os.O_RDWR, 0)
}

// mainProcess kills a container whose storage has failed, and records the first cause for the shim.
type mainProcess struct {
	process *os.Process
	log     io.Writer
	cause   atomic.Pointer[error]
}

func (p *mainProcess) kill(cause error) {
	p.cause.CompareAndSwap(nil, &cause)
	fmt.Fprintf(p.log, "%v; killing the container\n", cause)
	_ = p.process.Kill() // This fails only if the process has exited.
}

func (p *mainProcess) killCause() error {
	if cause := p.cause.Load(); cause != nil {
		return *cause
	}
	return nil
}

// serveVolumes keeps a container's volumes mounted until the shim signals that the container has
// exited. It kills the container if a volume becomes unusable. Otherwise the container would see
// I/O errors that come from a fault on the host and not from the volume.
func serveVolumes(shim link.Conn, main *mainProcess, m *mounts) error {
	debug.FreeOSMemory() // creating the container needed more memory than serving does
	var ended atomic.Bool
	defer ended.Store(true)
	for _, d := range m.disks {
		go func() { // returns at process exit at the latest
			if <-d.Gone(); !ended.Load() {
				main.kill(errors.New("a volume's device has failed"))
			}
		}()
	}
	for {
		var r container.VolumeRequest
		files, err := shim.Receive(&r)
		link.CloseAll(files)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		var a container.SetupResponse
		switch {
		case r.Check:
			err = main.killCause()
		case r.Sync:
			err = m.sync()
		default:
			err = m.grow(r)
		}
		if err != nil {
			a.Error = err.Error()
		}
		if err := shim.Send(a); err != nil {
			return err
		}
	}
}

// sync flushes all volumes.
func (m *mounts) sync() (err error) {
	for _, d := range m.disks {
		err = errors.Join(err, d.Sync())
	}
	return err
}

// grow expands a volume to its new size.
func (m *mounts) grow(g container.VolumeRequest) error {
	for _, d := range m.disks {
		if d.Source() == g.Volume {
			return d.Grow(g.Bytes)
		}
	}
	return fmt.Errorf("cannot grow volume: no volume is mounted from %s", g.Volume)
}
