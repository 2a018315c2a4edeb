package bootcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// This file has GRUB's drivers read the disks, as files of a small file system.

const (
	// reader is the user that they run as in root's place: just below those of guests, and nobody else's.
	reader = 0x7000_0000 - 1
	// lookWithin bounds a look: a damaged file system may lead in circles.
	lookWithin = 2 * time.Minute
)

// guestDevice is a disk, a partition or a logical volume of the guest. GRUB lists this host's files, too.
var guestDevice = regexp.MustCompile(`\((?:loop\d|lvm/|md/)[\w,.+/-]*\)`)

// Check is Report.Advice for a machine's disks, which are NBD exports. That they can't be looked into is one
// line of it.
func Check(ctx context.Context, machine, bus string, uris []string) []string {
	r, err := lookAtExports(ctx, uris)
	if err != nil {
		return []string{fmt.Sprintf("it was not checked whether it will boot: %v", err)}
	}
	return r.Advice(machine, bus)
}

func lookAtExports(ctx context.Context, uris []string) (Report, error) {
	ctx, cancel := context.WithTimeout(ctx, lookWithin)
	defer cancel()
	var disks []*io.SectionReader
	for _, uri := range uris {
		c, err := nbdclient.DialURI(ctx, uri)
		if err != nil {
			return Report{}, err
		}
		defer c.Close()
		defer context.AfterFunc(ctx, c.Abort)()
		disks = append(disks, io.NewSectionReader(c, 0, c.Size))
	}
	return Look(ctx, disks)
}

// Look reads a machine's disks. It needs FUSE and grub-fstest.
func Look(ctx context.Context, disks []*io.SectionReader) (Report, error) {
	program, err := exec.LookPath("grub-fstest")
	if err != nil {
		if program, err = exec.LookPath("grub2-fstest"); err != nil {
			return Report{}, errors.New("that needs grub-fstest: install grub-common")
		}
	}
	paths, hide, err := show(disks)
	if err != nil {
		return Report{}, fmt.Errorf("show its disks by FUSE: %w", err)
	}
	defer hide()
	top := dir{run: func(read func(io.Reader) error, args ...string) error {
		return run(ctx, program, slices.Concat([]string{"-c", strconv.Itoa(len(paths))}, paths, args), read)
	}}
	var systems []dir
	for _, device := range guestDevice.FindAllString(top.output("ls"), -1) {
		systems = append(systems, dir{top.run, device})
	}
	if len(systems) == 0 {
		return Report{}, fmt.Errorf("%s can't read %s", program, paths[0])
	}
	return inspect(systems), ctx.Err()
}

func run(ctx context.Context, program string, args []string, read func(io.Reader) error) error {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env, cmd.Dir = []string{}, "/"
	if os.Geteuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: reader, Gid: reader}}
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	return cmp.Or(read(out), out.Close(), cmd.Wait())
}

// show makes files of disks that nobody else can reach.
func show(disks []*io.SectionReader) (paths []string, hide func(), err error) {
	closed, err := os.MkdirTemp("/tmp", "argon-look-") // TMPDIR may be closed to the reader
	if err != nil {
		return nil, nil, err
	}
	at, root, top := filepath.Join(closed, "disks"), os.Geteuid() == 0, &fs.Inode{}
	remove := func() { _, _ = os.Remove(at), os.Remove(closed) }
	if err = os.Mkdir(at, 0o700); err == nil && root {
		err = errors.Join(os.Chown(closed, 0, reader), os.Chmod(closed, 0o710))
	}
	var server *fuse.Server
	if err == nil {
		server, err = fs.Mount(at, top, &fs.Options{MountOptions: fuse.MountOptions{DirectMountStrict: root, AllowOther: root}})
	}
	if err != nil {
		remove()
		return nil, nil, err
	}
	for i, d := range disks {
		top.AddChild(strconv.Itoa(i), top.NewPersistentInode(context.Background(), &file{disk: d}, fs.StableAttr{}), false)
		paths = append(paths, filepath.Join(at, strconv.Itoa(i)))
	}
	return paths, func() { unmount(server, at); remove() }, nil
}

// unmount uses force where it may: a container that has started meanwhile has a copy of the mount, which would
// else be waited for.
func unmount(server *fuse.Server, at string) {
	if syscall.Unmount(at, syscall.MNT_FORCE|syscall.MNT_DETACH) == nil {
		server.Wait()
		return
	}
	_ = server.Unmount()
}

// file is a disk. Nothing can write to it.
type file struct {
	fs.Inode
	disk *io.SectionReader
}

// Getattr implements fs.NodeGetattrer.
func (f *file) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = 0o444, uint64(f.disk.Size())
	return 0
}

// Open implements fs.NodeOpener.
func (f *file) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_KEEP_CACHE, 0
}

// Read implements fs.NodeReader.
func (f *file) Read(_ context.Context, _ fs.FileHandle, to []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	n, err := f.disk.ReadAt(to, off)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, syscall.EIO
	}
	return fuse.ReadResultData(to[:n]), 0
}
