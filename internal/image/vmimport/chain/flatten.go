package chain

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/host/sandbox/diskfs"
	"github.com/argon-cluster/argon/internal/image"
)

// Flatten writes the disk to an empty file as a sparse raw disk. qemu-img runs in a sandbox.
func (d *Disk) Flatten(ctx context.Context, to *os.File) error {
	if d.vhd != nil {
		if err := d.writeVHD(ctx, to); err != nil {
			return err
		}
		return to.Truncate(d.vhd.size)
	}
	c := &converter{box: sandbox.New(), paths: map[*File]string{}}
	defer c.box.Close()
	unmount, err := c.expose(d.files())
	if err != nil {
		return err
	}
	defer unmount()
	if c.dir, err = publicDir("/tmp"); err != nil { // the sandbox may have no access to TMPDIR
		return err
	}
	defer os.RemoveAll(c.dir)
	top, err := c.node(ctx, d)
	if err != nil {
		return err
	}
	output, err := c.box.Output(to.Name())
	if err != nil {
		return err
	}
	if err := c.qemuImg(ctx, "convert", "-O", "raw", top.name(), output); err != nil {
		return fmt.Errorf("flatten %s: %w", d.Name(), err)
	}
	return nil
}

// files returns the image file and the extent files of the disk and of each of its parents.
func (d *Disk) files() (list []*File) {
	for ; d != nil; d = d.parent {
		list = append(list, d.File)
		for _, p := range d.extents {
			list = append(list, p.file)
		}
	}
	return list
}

// publicDir creates a temporary directory that the sandbox can traverse.
func publicDir(parent string) (string, error) {
	dir, err := os.MkdirTemp(parent, "argon-vmdk-")
	if err != nil {
		return "", err
	}
	return dir, os.Chmod(dir, 0o711)
}

// converter runs qemu-img on the files of one disk.
type converter struct {
	box *sandbox.Sandbox
	// paths are the names of the files inside the sandbox.
	paths map[*File]string
	// dir holds rewritten VMDK descriptors.
	dir string
}

// expose makes files readable in the sandbox without changing their permissions.
func (c *converter) expose(files []*File) (unmount func(), err error) {
	var contents []*io.SectionReader
	for _, f := range files {
		if openForWriting(f.Path) {
			return nil, fmt.Errorf("%s is in use by QEMU: stop its machine first", f.Name())
		}
		c.paths[f], contents = f.Path, append(contents, f.SectionReader)
	}
	if c.box.Group() == 0 {
		return func() {}, nil
	}
	paths, unmount, err := diskfs.Mount(c.box.Group(), contents)
	if err != nil {
		return nil, fmt.Errorf("share the disk's files with qemu-img through FUSE: %w: "+
			"load the fuse module, or run this command as a user other than root", err)
	}
	for i, f := range files {
		c.paths[f] = paths[i]
	}
	return unmount, nil
}

// qemuWriteLock is the byte of an image file that QEMU locks while it may write (block/file-posix.c).
const qemuWriteLock = 101

// openForWriting reports whether a QEMU process may be writing to a file. qemu-img makes the same
// check, but it cannot see QEMU's write lock when the file is shared with its sandbox through FUSE.
func openForWriting(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: qemuWriteLock, Len: 1}
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
}

// node describes a disk to QEMU. It names every driver and file explicitly, so that QEMU neither
// probes formats nor follows references.
type node map[string]any

func (n node) name() string {
	text, _ := json.Marshal(n) // cannot fail for strings
	return "json:" + string(text)
}

// node returns the QEMU block node that describes a disk and its parents. It rejects truncated
// files, because QEMU would pad them with zeros.
func (c *converter) node(ctx context.Context, d *Disk) (n node, err error) {
	file := node{"driver": "file", "filename": c.paths[d.File]}
	if about, err := os.Stat(c.paths[d.File]); err == nil && about.Mode()&os.ModeDevice != 0 {
		file["driver"] = "host_device"
	}
	n = node{"driver": d.driver, "file": file, "backing": nil}
	var unreadable error
	switch d.driver {
	case "vmdk":
		file["filename"], err = c.vmdkPath(d)
	case "qcow2":
		if unreadable = image.CheckQCOW2Layer(d.File, d.Size()); unreadable == nil {
			unreadable = c.qemuImg(ctx, "check", "-q", n.name())
		}
	case "vhdx":
		unreadable = image.CheckVHDX(d.File, d.Size())
	case "raw":
		if err := image.CheckRawLength(d.File, d.Size()); err != nil {
			unreadable = fmt.Errorf("%w; if the file is complete, flatten the disk with `qemu-img convert`", err)
		}
	}
	if unreadable != nil {
		return nil, fmt.Errorf("read %s: %w", d.Name(), unreadable)
	}
	if err == nil && d.parent != nil {
		n["backing"], err = c.node(ctx, d.parent)
	}
	return n, err
}

func (c *converter) qemuImg(ctx context.Context, args ...string) error {
	const onlyLeaks = 3 // qemu-img check found only leaked clusters
	_, err := c.box.Command(ctx, "qemu-img", args...).Output()
	var exit *exec.ExitError
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return errors.New("qemu-img not found: install qemu-utils")
	case ctx.Err() != nil || !errors.As(err, &exit):
		return cmp.Or(ctx.Err(), err)
	case exit.ExitCode() == onlyLeaks:
		return nil
	}
	line, _, _ := strings.Cut(string(exit.Stderr), "\n")
	if _, why, ok := strings.Cut(line, "}': "); ok {
		line = why
	}
	return errors.New(cmp.Or(line, err.Error()))
}
