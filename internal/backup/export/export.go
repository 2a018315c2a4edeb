// Package export writes a volume in a backup to a raw or qcow2 image file.
package export

import (
	"bytes"
	"context"
	"io"
	"os"
	"slices"
	"sync"

	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/volume"
)

// holeSize is the smallest range of zeros that stays unallocated. It is the cluster size of qcow2.
const holeSize = 64 << 10

// Options configures Write.
type Options struct {
	// QCOW2 selects qcow2 instead of raw. It requires qemu-img and qemu-nbd.
	QCOW2 bool
	// AllowDamage exports missing and damaged chunks as zeros.
	AllowDamage bool
	// Progress receives the number of bytes that have been read. Calls do not overlap.
	Progress func(done int64)
}

// Write writes a sparse image to an empty file, and returns the damaged ranges.
func Write(ctx context.Context, file *os.File, blob *repo.Blob, o Options) (damaged []volume.Range, err error) {
	fill := func(to io.WriterAt) (err error) {
		damaged, err = copyBlob(ctx, to, blob, o)
		return err
	}
	if o.QCOW2 {
		err = withQCOW2(ctx, file, blob.Size(), fill)
	} else if err = file.Truncate(blob.Size()); err == nil {
		err = fill(file)
	}
	return damaged, err
}

func copyBlob(ctx context.Context, to io.WriterAt, blob *repo.Blob, o Options) (damaged []volume.Range, err error) {
	var mu sync.Mutex
	var done int64
	err = blob.Each(ctx, func(off int64, data []byte, damage error) error {
		if damage != nil && !o.AllowDamage {
			return damage
		}
		err := writeSparse(to, data, off)
		mu.Lock()
		defer mu.Unlock()
		if damage != nil {
			damaged = append(damaged, volume.Range{Start: off, End: off + int64(len(data))})
		}
		done += int64(len(data))
		o.Progress(done)
		return err
	})
	return volume.MergeRanges(damaged), err
}

func writeSparse(to io.WriterAt, data []byte, off int64) error {
	for block := range slices.Chunk(data, holeSize) {
		if bytes.Count(block, []byte{0}) < len(block) {
			if _, err := to.WriteAt(block, off); err != nil {
				return err
			}
		}
		off += holeSize
	}
	return nil
}
