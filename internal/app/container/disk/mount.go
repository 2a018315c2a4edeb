package disk

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/nbddevice"
)

// Options say what to mount, and where.
type Options struct {
	// Source is a volume's NBD socket, or a block device.
	Source string
	// Serve is a program that calls Serve, and its arguments before that one's. A socket
	// needs it where the kernel has no NBD.
	Serve []string
	// IOGroup is the cgroup in which Serve runs. Nil means the caller's, which must then have no
	// memory limit in common with the volume's writers.
	IOGroup *cgroup.IOGroup
	// Devices are the kernel's own for NBD; nil: it has none. Whoever kills this process calls
	// nbddevice.Release.
	Devices *nbddevice.Devices
	// At is where it is mounted. The directory above must be a mount of its own, with
	// nothing in it but volumes: who serves one must not hold another.
	At       string
	ReadOnly bool
	// Make is the file system that a volume gets which has none: ext4 or xfs; empty: ext4.
	Make string
	// First is called with a new file system: nobody has ever used it.
	First func(dir string) error
	// Log gets what went wrong and could be done without.
	Log io.Writer
}

func (o Options) log() *slog.Logger { return slog.New(slog.NewTextHandler(o.Log, nil)) }

// Disk is a volume that is mounted.
type Disk struct {
	opts   Options
	device string
	kind   fileSystem
	front  front // nil: the source is a device
}

// front makes a volume's socket a block device.
type front interface {
	path() string
	// grow lets the device have so many bytes, once the volume has.
	grow(bytes int64) error
	// gone is closed when it can't be used any more.
	gone() <-chan struct{}
	// stop takes it back; it is not mounted any more.
	stop()
}

// newFront returns once the volume is served.
func newFront(o Options) (front, error) {
	if o.Devices == nil {
		return loop(o)
	}
	f, err := link(o)
	if err != nil {
		fmt.Fprintf(o.Log, "the volume at %s goes by a loop device: %v\n", o.Source, err)
		return loop(o)
	}
	return f, nil
}

// Source is the volume's.
func (d *Disk) Source() string { return d.opts.Source }

// Grow makes the file system as large as the volume, which has that many bytes now. Whoever uses
// it goes on.
func (d *Disk) Grow(bytes int64) error {
	if d.front != nil { // else others see to the device
		if err := d.front.grow(bytes); err != nil {
			return fmt.Errorf("growing the volume at %s: %w", d.opts.Source, err)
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

// Gone is closed when the volume can't be used any more, though it is mounted.
func (d *Disk) Gone() <-chan struct{} {
	if d.front == nil {
		return nil
	}
	return d.front.gone()
}

// Mount mounts a volume, once it is served. One that was never written to gets a file system.
func Mount(o Options) (_ *Disk, err error) {
	d := &Disk{opts: o, device: o.Source}
	defer func() {
		if err != nil {
			_ = unix.Unmount(o.At, unix.MNT_DETACH) // if it came so far
			d.stop()
			err = fmt.Errorf("mounting the volume at %s: %w", o.Source, err)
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
		if d.front, err = newFront(o); err != nil {
			return nil, err
		}
		d.device = d.front.path()
	}
	return d, d.prepare()
}

// prepare finds or makes the file system, and mounts it.
func (d *Disk) prepare() error {
	var err error
	if d.kind, err = d.fileSystem(); err == nil {
		err = d.mount(d.kind)
	}
	if err != nil {
		return err
	}
	d.fill()
	return nil
}

func (d *Disk) mount(kind fileSystem) error {
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOATIME)
	if d.opts.ReadOnly {
		flags |= unix.MS_RDONLY
	}
	if err := unix.Mount(d.device, d.opts.At, kind.name, flags, kind.options); err != nil {
		return fmt.Errorf("mounting its %s: %w", kind.name, err)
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

// Close unmounts it, with all that was written on the volume.
func (d *Disk) Close() error {
	err := unix.Unmount(d.opts.At, 0)
	if err != nil {
		err = fmt.Errorf("unmounting the volume at %s: %w", d.opts.Source, err)
	}
	d.stop()
	return err
}

func (d *Disk) stop() {
	if d.front != nil {
		d.front.stop()
	}
}
