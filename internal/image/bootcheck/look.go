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

	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/host/sandbox/diskfs"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// This file has GRUB's drivers read the disks, as files of a small file system.

const (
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
	app, err := exec.LookPath("grub-fstest")
	if err != nil {
		if app, err = exec.LookPath("grub2-fstest"); err != nil {
			return Report{}, errors.New("that needs grub-fstest: install grub-common")
		}
	}
	box := sandbox.New()
	defer box.Close()
	paths, hide, err := diskfs.Mount(box.Group(), disks)
	if err != nil {
		return Report{}, fmt.Errorf("show its disks by FUSE: %w", err)
	}
	defer hide()
	top := dir{run: func(read func(io.Reader) error, args ...string) error {
		return run(box.Command(ctx, app, slices.Concat([]string{"-c", strconv.Itoa(len(paths))}, paths, args)...), read)
	}}
	var systems []dir
	for _, device := range guestDevice.FindAllString(top.output("ls"), -1) {
		systems = append(systems, dir{top.run, device})
	}
	if len(systems) == 0 {
		return Report{}, fmt.Errorf("%s can't read %s", app, paths[0])
	}
	return inspect(systems), ctx.Err()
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
