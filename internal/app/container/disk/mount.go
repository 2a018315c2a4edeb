package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/host/nbddevice"
	"github.com/argon-cluster/argon/internal/volume/nbd/blockdev"
)

// Options configures a mount.
type Options struct {
	// Source is a volume's NBD socket, or a block device.
	Source string
	// Serve is the command line of a process that calls this package's Serve function. Mount
	// appends the arguments for that function to the command line. This field is required if Source
	// is a socket and the kernel has no NBD support.
	Serve []string
	// IOGroup is the cgroup for the FUSE server process (see the Serve field). If it is nil, that
	// process runs in the caller's cgroup. In that case, the caller's cgroup must not share a
	// memory limit with the processes that write to the volume.
	IOGroup *cgroup.IOGroup
	// Devices allocates kernel NBD devices. It is nil if the kernel has no NBD support. Whoever
	// kills this process must call nbddevice.Release.
	Devices *nbddevice.Devices
	// At is the mount point. Its parent directory must be a separate mount that contains only
	// volumes, so that the FUSE server of one volume does not keep another volume mounted.
	At       string
	ReadOnly bool
	// FileSystem is the file system to create on an unformatted volume: ext4 (the default) or xfs.
	FileSystem string
	// SyncMetadata makes each change to metadata durable before the system call returns, which
	// the clients of an NFS server rely on.
	SyncMetadata bool
	// OnFormat is called with the root of a newly created file system, before its first use.
	OnFormat func(dir string) error
	// Log receives non-fatal errors.
	Log io.Writer
}

func (o Options) log() *slog.Logger { return slog.New(slog.NewTextHandler(o.Log, nil)) }

// Disk is a mounted volume.
type Disk struct {
	opts   Options
	device string
	kind   fileSystem
	front  frontend // nil if the source is a block device
}

// frontend exposes a volume's NBD socket as a block device.
type frontend interface {
	Path() string
	// Grow resizes the device to bytes. The volume must already be that large.
	Grow(bytes int64) error
	// Gone returns a channel that is closed when the device is no longer usable.
	Gone() <-chan struct{}
	// Close releases the device, which must be unmounted.
	Close()
}

// newFrontend creates a block device, blocking until the volume is served.
func newFrontend(o Options) (frontend, error) {
	if o.Devices == nil {
		return newLoopFrontend(o)
	}
	f, err := blockdev.Open(context.Background(), o.Devices, o.Source, o.log())
	if err != nil {
		fmt.Fprintf(o.Log, "falling back to a loop device for volume %s: %v\n", o.Source, err)
		return newLoopFrontend(o)
	}
	return f, nil
}

// Source returns the volume's socket or device path.
func (d *Disk) Source() string { return d.opts.Source }

// Device returns the path of the volume's block device.
func (d *Disk) Device() string { return d.device }

// Grow expands the file system online to the volume's new size in bytes.
func (d *Disk) Grow(bytes int64) error {
	if d.front != nil { // a block device source is resized externally
		if err := d.front.Grow(bytes); err != nil {
			return fmt.Errorf("grow volume %s: %w", d.opts.Source, err)
		}
	}
	if d.opts.ReadOnly {
		return nil
	}
	if err := d.grow(); err != nil {
		return fmt.Errorf("grow the %s file system: %w", d.kind.name, err)
	}
	return nil
}

// Gone returns a channel that is closed when the mounted volume is no longer usable.
func (d *Disk) Gone() <-chan struct{} {
	if d.front == nil {
		return nil
	}
	return d.front.Gone()
}

// Mount mounts a volume, blocking until it is served. A volume that was never written to is
// formatted first.
func Mount(o Options) (_ *Disk, err error) {
	d := &Disk{opts: o, device: o.Source}
	defer func() {
		if err != nil {
			_ = unix.Unmount(o.At, unix.MNT_DETACH) // in case it was mounted
			d.stop()
			err = fmt.Errorf("mount volume %s: %w", o.Source, err)
		}
	}()
	if err := os.Mkdir(o.At, 0o755); err != nil {
		return nil, err
	}
	about, err := os.Stat(o.Source)
	if err != nil {
		return nil, err
	}
	if about.Mode()&os.ModeSocket != 0 {
		if d.front, err = newFrontend(o); err != nil {
			return nil, err
		}
		d.device = d.front.Path()
	}
	return d, d.prepare()
}

// prepare detects or creates the file system, and mounts it.
func (d *Disk) prepare() error {
	var err error
	if d.kind, err = d.ensureFileSystem(); err != nil {
		return err
	}
	if d.mustGrowOffline() {
		d.tryGrow()
	}
	if err := d.mount(d.kind, d.opts.ReadOnly); err != nil {
		return err
	}
	d.tryGrow()
	return nil
}

func (d *Disk) mount(kind fileSystem, readOnly bool) error {
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOATIME)
	if readOnly {
		flags |= unix.MS_RDONLY
	}
	if d.opts.SyncMetadata {
		flags |= unix.MS_DIRSYNC
		if kind.name == xfs.name {
			kind.options += ",wsync" // also covers changes of owner, mode and size
		}
	}
	if err := unix.Mount(d.device, d.opts.At, kind.name, flags, kind.options); err != nil {
		return fmt.Errorf("mount %s file system: %w", kind.name, err)
	}
	return nil
}

// run runs a file system tool and includes its output in the error.
func run(program string, args []string) error {
	out, err := exec.Command(program, args...).CombinedOutput()
	if errors.Is(err, exec.ErrNotFound) {
		return fmt.Errorf("%s was not found: install it (Debian: e2fsprogs, xfsprogs)", program)
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, strings.Join(strings.Fields(string(out)), " "))
	}
	return nil
}

// Close flushes and unmounts the volume.
func (d *Disk) Close() error {
	// Unmounting flushes nothing if another mount of the file system remains.
	err := errors.Join(d.Sync(), unix.Unmount(d.opts.At, 0))
	if err != nil {
		err = fmt.Errorf("unmount volume %s: %w", d.opts.Source, err)
	}
	d.stop()
	return err
}

// Sync makes the buffered writes to the file system durable.
func (d *Disk) Sync() error { return filetree.SyncFileSystem(d.opts.At) }

func (d *Disk) stop() {
	if d.front != nil {
		d.front.Close()
	}
}
