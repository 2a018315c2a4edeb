package bootcheck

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
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/host/sandbox/diskfs"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// This file exposes the disks as files of a small FUSE file system and reads them with GRUB's
// drivers.

const (
	// inspectTimeout bounds an inspection, because a corrupt file system may contain cycles.
	inspectTimeout = 2 * time.Minute
)

// guestDevice matches a disk, partition or logical volume of the guest in GRUB's device list. The
// list must be filtered because it also includes the host's file system.
var guestDevice = regexp.MustCompile(`\((?:loop\d|lvm/|md/)[\w,.+/-]*\)`)

// Check returns Report.Advice for a machine whose disks are NBD exports. If the disks cannot be
// inspected, the result is one line with the reason.
func Check(ctx context.Context, machine, bus string, uris []string) []*argonv1.Hint {
	r, err := inspectExports(ctx, uris)
	if err != nil {
		return []*argonv1.Hint{{Text: fmt.Sprintf("boot check skipped: %v", err)}}
	}
	return r.Advice(machine, bus)
}

func inspectExports(ctx context.Context, uris []string) (Report, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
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
	return Inspect(ctx, disks)
}

// Inspect examines a machine's disks. It requires FUSE and grub-fstest.
func Inspect(ctx context.Context, disks []*io.SectionReader) (r Report, err error) {
	err = withFileSystems(ctx, disks, func(systems []dir) { r = inspect(systems) })
	return r, err
}

// withFileSystems calls examine with the root directory of each disk, partition and logical volume.
func withFileSystems(ctx context.Context, disks []*io.SectionReader, examine func([]dir)) error {
	tool, err := exec.LookPath("grub-fstest")
	if err != nil {
		if tool, err = exec.LookPath("grub2-fstest"); err != nil {
			return errors.New("grub-fstest not found: install grub-common")
		}
	}
	box := sandbox.New()
	defer box.Close()
	paths, unmount, err := diskfs.Mount(box.Group(), disks)
	if err != nil {
		return fmt.Errorf("expose disks through FUSE: %w", err)
	}
	defer unmount()
	var crashed error
	top := dir{run: func(read func(io.Reader) error, args ...string) error {
		cmd := box.Command(ctx, tool, slices.Concat([]string{"-c", strconv.Itoa(len(paths))}, paths, args)...)
		err := run(cmd, read)
		// A listing that failed this way must not be mistaken for an empty directory.
		if args[0] == "ls" && cmd.ProcessState.ExitCode() < 0 {
			crashed = fmt.Errorf("%s was killed or did not start: %w", tool, err)
		}
		return err
	}}
	var systems []dir
	for _, device := range guestDevice.FindAllString(top.output("ls"), -1) {
		systems = append(systems, dir{top.run, device})
	}
	if len(systems) == 0 {
		return fmt.Errorf("%s cannot read %s", tool, paths[0])
	}
	examine(systems)
	return cmp.Or(ctx.Err(), crashed)
}

func run(cmd *exec.Cmd, read func(io.Reader) error) error {
	cmd.Env, cmd.Dir = []string{}, "/"
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	return cmp.Or(read(out), out.Close(), cmd.Wait())
}
