package bootcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/grubfs"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

const (
	// inspectTimeout bounds an inspection, because a corrupt file system may contain cycles.
	inspectTimeout = 2 * time.Minute
)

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
	grub, err := grubfs.Open(disks)
	if err != nil {
		return err
	}
	defer grub.Close()
	devices, err := grub.Devices(ctx)
	if err != nil {
		return err
	}
	var crashed error
	run := func(read func(io.Reader) error, args ...string) error {
		err := grub.Run(ctx, read, args...)
		// A listing that failed this way must not be mistaken for an empty directory.
		if args[0] == "ls" && errors.Is(err, grubfs.ErrCrashed) {
			crashed = err
		}
		return err
	}
	var systems []dir
	for _, device := range devices {
		systems = append(systems, dir{run, device})
	}
	examine(systems)
	return cmp.Or(ctx.Err(), crashed)
}
