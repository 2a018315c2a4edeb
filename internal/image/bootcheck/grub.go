package bootcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sync/semaphore"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/grubfs"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

const (
	// inspectTimeout bounds an inspection, because a corrupt file system may contain cycles.
	inspectTimeout = 2 * time.Minute
	maxInspections = 2
)

// Checker limits the number of concurrent inspections. Each inspection runs parsers on an untrusted disk.
// The wait for a slot counts toward an inspection's timeout. The zero value has no limit.
type Checker struct{ slots *semaphore.Weighted }

// NewChecker returns a Checker with the limit for a server.
func NewChecker() Checker { return Checker{semaphore.NewWeighted(maxInspections)} }

// Check returns Report.Advice for a machine whose disks are NBD exports. If the disks cannot be
// inspected, the result is one line with the reason.
func (c Checker) Check(ctx context.Context, machine, bus string, uris []string) []*argonv1.Hint {
	r, err := c.inspectExports(ctx, uris)
	if err != nil {
		return []*argonv1.Hint{{Text: fmt.Sprintf("boot check skipped: %v", err)}}
	}
	return r.Advice(machine, bus)
}

func (c Checker) inspectExports(ctx context.Context, uris []string) (Report, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	var disks []*io.SectionReader
	for _, uri := range uris {
		disk, err := nbdclient.DialURI(ctx, uri)
		if err != nil {
			return Report{}, err
		}
		defer disk.Close()
		defer context.AfterFunc(ctx, disk.Abort)()
		disks = append(disks, io.NewSectionReader(disk, 0, disk.Size))
	}
	return c.Inspect(ctx, disks)
}

// Inspect examines a machine's disks. It requires FUSE and grub-fstest.
func (c Checker) Inspect(ctx context.Context, disks []*io.SectionReader) (r Report, err error) {
	err = c.withFileSystems(ctx, disks, func(systems []dir) { r = inspect(systems) })
	return r, err
}

// withFileSystems calls examine with the root directory of each disk, partition and logical volume.
func (c Checker) withFileSystems(ctx context.Context, disks []*io.SectionReader, examine func([]dir)) error {
	if c.slots != nil {
		if err := c.slots.Acquire(ctx, 1); err != nil {
			return fmt.Errorf("wait for other boot checks: %w", err)
		}
		defer c.slots.Release(1)
	}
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
