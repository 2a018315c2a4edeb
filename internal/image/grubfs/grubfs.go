// Package grubfs reads the partitions, logical volumes and file systems of untrusted disks with GRUB's
// drivers. It exposes the disks through FUSE to grub-fstest, which runs in a sandbox.
package grubfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strconv"

	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/host/sandbox/diskfs"
)

// maxOutput limits the result of Output, in bytes.
const maxOutput = 16 << 20

// ErrCrashed indicates that grub-fstest ended without an exit status.
var ErrCrashed = errors.New("grub-fstest was killed or did not start")

// guestDevice matches a disk, partition or logical volume of the guest in GRUB's device list. The
// list must be filtered because it also includes the host's file system.
var guestDevice = regexp.MustCompile(`\((?:loop\d|lvm/|md/)[\w,.+/-]*\)`)

// Disks is a set of disks on which GRUB commands run. GRUB names them loop0, loop1 and so on.
type Disks struct {
	tool    string
	box     *sandbox.Sandbox
	paths   []string
	unmount func()
}

// Open requires FUSE and grub-fstest. The caller must call Close.
func Open(disks []*io.SectionReader) (*Disks, error) {
	tool, err := exec.LookPath("grub-fstest")
	if err != nil {
		if tool, err = exec.LookPath("grub2-fstest"); err != nil {
			return nil, errors.New("grub-fstest not found: install grub-common")
		}
	}
	d := &Disks{tool: tool, box: sandbox.New()}
	if d.paths, d.unmount, err = diskfs.Mount(d.box.Group(), disks); err != nil {
		return nil, errors.Join(fmt.Errorf("expose disks through FUSE: %w", err), d.box.Close())
	}
	return d, nil
}

// Close unmounts the disks.
func (d *Disks) Close() {
	d.unmount()
	_ = d.box.Close() // The sandbox holds no files.
}

// Devices returns the disks, partitions and logical volumes, such as "(loop0,gpt1)".
func (d *Disks) Devices(ctx context.Context) ([]string, error) {
	out, err := d.Output(ctx, "ls")
	devices := guestDevice.FindAllString(out, -1)
	if err == nil && len(devices) == 0 {
		err = fmt.Errorf("%s cannot read the disks", d.tool)
	}
	return devices, err
}

// Run runs a command and passes its output to read. Every path in args must start with a result of
// Devices. GRUB then resolves the rest of the path, and any symbolic links, within that device.
func (d *Disks) Run(ctx context.Context, read func(io.Reader) error, args ...string) error {
	cmd := d.box.Command(ctx, d.tool, slices.Concat([]string{"-c", strconv.Itoa(len(d.paths))}, d.paths, args)...)
	cmd.Env, cmd.Dir = []string{}, "/"
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCrashed, err)
	}
	readErr := cmp.Or(read(out), out.Close())
	if err = cmd.Wait(); cmd.ProcessState.ExitCode() < 0 {
		err = fmt.Errorf("%w: %w", ErrCrashed, err)
	} else if err != nil {
		err = fmt.Errorf("grub-fstest: %w", err)
	}
	return cmp.Or(context.Cause(ctx), readErr, err)
}

// Output is like Run, but returns the output. It fails if there are more than 16 MiB.
func (d *Disks) Output(ctx context.Context, args ...string) (string, error) {
	var text []byte
	err := d.Run(ctx, func(r io.Reader) (err error) {
		if text, err = io.ReadAll(io.LimitReader(r, maxOutput+1)); len(text) > maxOutput {
			return errors.New("the output of grub-fstest is too large")
		}
		return err
	}, args...)
	return string(text), err
}
