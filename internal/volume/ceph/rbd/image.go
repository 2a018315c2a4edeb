package rbd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file wraps the commands of the rbd program. Every command can be repeated.

const (
	// commandTimeout limits the commands whose duration does not depend on the size of an image.
	commandTimeout = time.Minute
	// features is given explicitly, because a Ceph cluster can change the default.
	features = "--image-feature=layering,exclusive-lock,object-map,fast-diff,deep-flatten"
	// snapshotPrefix and a generation form the name of a snapshot.
	snapshotPrefix = "g"
)

var errTimeout = fmt.Errorf("no response from Ceph within %v", commandTimeout)

// image identifies an RBD image, or one of its snapshots.
type image struct {
	client *cephcli.Client
	name   string
	// snapshot is empty for the image's current content.
	snapshot string
}

func (i image) String() string {
	if i.snapshot != "" {
		return i.client.Pool + "/" + i.name + "@" + i.snapshot
	}
	return i.client.Pool + "/" + i.name
}

// at returns the image's snapshot of the given generation.
func (i image) at(generation uint64) image {
	i.snapshot = snapshotPrefix + strconv.FormatUint(generation, 10)
	return i
}

// sibling returns another image in the same pool.
func (i image) sibling(name string) image { return image{client: i.client, name: name} }

// run runs an rbd command on the image, with a timeout.
func (i image) run(ctx context.Context, args ...string) error {
	return i.command(ctx, "rbd", append(args, i.String())...)
}

// command runs any Ceph program with a timeout.
func (i image) command(ctx context.Context, program string, args ...string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, commandTimeout, errTimeout)
	defer cancel()
	_, err := i.client.Run(ctx, program, args...)
	return err
}

// runLong runs an rbd command that processes all of the image's data.
func (i image) runLong(ctx context.Context, args ...string) error {
	_, err := i.client.Run(ctx, "rbd", append(args, i.String(), "--no-progress")...)
	return err
}

// query is like run, but decodes the command's output.
func (i image) query(ctx context.Context, result any, args ...string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, commandTimeout, errTimeout)
	defer cancel()
	return i.client.JSON(ctx, result, "rbd", append(args, i.String())...)
}

// ignore returns nil if err is the given errno, and err otherwise.
func ignore(errno syscall.Errno, err error) error {
	if errors.Is(err, errno) {
		return nil
	}
	return err
}

type imageInfo struct {
	Size uint64
	// Parent is nil unless the image is a clone.
	Parent *struct{ Image string }
}

func (i image) info(ctx context.Context) (info imageInfo, err error) {
	err = i.query(ctx, &info, "info")
	return info, err
}

func sizeFlag(bytes uint64) string { return fmt.Sprintf("--size=%dB", bytes) }

func (i image) create(ctx context.Context, size uint64) error {
	return ignore(syscall.EEXIST, i.run(ctx, "create", features, sizeFlag(size)))
}

// cloneFrom creates the image as a clone. With clone format 2, Ceph keeps a deleted parent snapshot
// for as long as it has clones.
func (i image) cloneFrom(ctx context.Context, parent image) error {
	return ignore(syscall.EEXIST, i.run(ctx, "clone", features, "--rbd-default-clone-format=2", parent.String()))
}

// grow makes the image at least as large as size. It never shrinks the image (R3).
func (i image) grow(ctx context.Context, size uint64) error {
	info, err := i.info(ctx)
	if err != nil || info.Size >= size {
		return err
	}
	return i.run(ctx, "resize", "--no-progress", sizeFlag(size))
}

func (i image) flatten(ctx context.Context) error {
	info, err := i.info(ctx)
	if err != nil || info.Parent == nil {
		return err
	}
	return i.runLong(ctx, "flatten")
}

func (i image) createSnapshot(ctx context.Context) error {
	return ignore(syscall.EEXIST, i.run(ctx, "snap", "create", "--no-progress"))
}

func (i image) removeSnapshot(ctx context.Context) error {
	return ignore(syscall.ENOENT, i.runLong(ctx, "snap", "rm"))
}

// remove deletes the image with its snapshots. It fails while the image is open or has clones.
func (i image) remove(ctx context.Context) error {
	if err := ignore(syscall.ENOENT, i.runLong(ctx, "snap", "purge")); err != nil {
		return err
	}
	return ignore(syscall.ENOENT, i.runLong(ctx, "rm"))
}

// watchers returns the addresses of the clients that have the image open. Ceph forgets a client
// that has been silent for 30 seconds, so the list cannot tell whom to fence.
func (i image) watchers(ctx context.Context) (addresses []string, err error) {
	var status struct{ Watchers []struct{ Address string } }
	err = i.query(ctx, &status, "status")
	for _, w := range status.Watchers {
		addresses = append(addresses, w.Address)
	}
	return addresses, err
}

type lock struct{ ID, Locker, Address string }

func (i image) locks(ctx context.Context) (locks []lock, err error) {
	err = i.query(ctx, &locks, "lock", "ls")
	return locks, ignore(syscall.ENOENT, err)
}

func (i image) fenceAll(ctx context.Context) error {
	addresses, err := i.watchers(ctx)
	if err != nil {
		return ignore(syscall.ENOENT, err)
	}
	locks, err := i.locks(ctx)
	for _, l := range locks {
		addresses = append(addresses, l.Address)
	}
	for _, address := range slices.Compact(addresses) {
		err = errors.Join(err, i.fence(ctx, address))
	}
	return err
}

// fence blocklists a client, if address is not empty, and removes its exclusive lock. The lock must not
// be left for librbd to break, because librbd would replace the blocklist entry with one that lasts an
// hour. The option that changes this duration makes Ceph 16 fail to break locks at all.
func (i image) fence(ctx context.Context, address string) error {
	switch address {
	case "":
		return nil
	case driver.UnknownClient:
		return i.fenceAll(ctx)
	}
	var locks []lock
	g, both := errgroup.WithContext(ctx)
	g.Go(func() error { return i.blocklist(both, address) })
	g.Go(func() (err error) {
		locks, err = i.locks(both)
		return err
	})
	if err := g.Wait(); err != nil {
		return err
	}
	for _, lock := range locks {
		if lock.Address == address {
			return i.command(ctx, "rbd", "lock", "rm", "--rbd-blocklist-on-break-lock=false", i.String(), lock.ID, lock.Locker)
		}
	}
	return nil
}

// blocklist makes the OSDs reject a client. A client that connects afterwards sends the new OSD map
// epoch with its requests, so no OSD serves it before that OSD knows of the entry.
func (i image) blocklist(ctx context.Context, address string) error {
	return i.command(ctx, "ceph", "osd", "blocklist", "add", address, strconv.Itoa(cephcli.BlocklistSeconds))
}

// changes returns sorted ranges that cover all changes since the named snapshot. Without a name,
// the ranges cover all data, including the data of a clone's parent.
func (i image) changes(ctx context.Context, since string) ([]volume.Range, error) {
	args := []string{"diff", i.String()}
	if since != "" {
		args = append(args, "--from-snap", since)
	}
	var ranges []volume.Range
	err := i.client.JSONStream(ctx, func(d *json.Decoder) (err error) {
		ranges, err = decodeExtents(d, maxRanges)
		return err
	}, "rbd", args...)
	return ranges, err
}

// maxRanges limits the memory for the changes of an image, whose guest can make every other sector an extent.
const maxRanges = 1 << 20

// decodeExtents returns at most limit sorted ranges that cover the extents in the output of rbd diff. The ranges are
// aligned to sectors, and include the smallest gaps between the extents if there would otherwise be too many.
func decodeExtents(d *json.Decoder, limit int) (ranges []volume.Range, _ error) {
	if _, err := d.Token(); err != nil {
		return nil, err
	}
	for gap := int64(volume.SectorSize); d.More(); {
		var e struct{ Offset, Length int64 }
		if err := d.Decode(&e); err != nil {
			return nil, err
		}
		const sector = volume.SectorSize
		ranges = append(ranges, volume.Range{Start: e.Offset / sector * sector, End: (e.Offset + e.Length + sector - 1) / sector * sector})
		if len(ranges) <= limit {
			continue
		}
		for ranges = volume.MergeRanges(ranges); len(ranges) > limit/2; {
			if ranges = closeGaps(ranges, gap); len(ranges) > limit/2 {
				gap *= 2
			}
		}
	}
	_, err := d.Token()
	return volume.MergeRanges(ranges), err
}

// closeGaps joins the sorted ranges that are at most gap bytes apart. It reuses the slice.
func closeGaps(ranges []volume.Range, gap int64) []volume.Range {
	for n := 1; n < len(ranges); n++ {
		if ranges[n].Start-ranges[n-1].End <= gap {
			ranges[n-1].End = ranges[n].Start
		}
	}
	return volume.MergeRanges(ranges)
}
