package disk

import (
	"context"
	"errors"
	"io"
	"os"

	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// This file detects whether a volume has ever been written to.

// checkEmpty returns an error if the volume contains data.
func (d *Disk) checkEmpty(size int64) error {
	var empty bool
	var err error
	if d.front == nil {
		empty, err = isEmptyDevice(d.device, size)
	} else { // the NBD server reports zero extents, which need not be read
		empty, err = isEmptyVolume(d.opts, size)
	}
	if err == nil && !empty {
		err = errors.New("volume contains data but no supported file system (ext4, xfs); refusing to format it")
	}
	return err
}

func isEmptyDevice(path string, size int64) (bool, error) {
	f, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()
	return allZeros(f, 0, size)
}

func isEmptyVolume(o Options, size int64) (bool, error) {
	ctx := context.Background()
	v, err := connect(ctx, o.Source, o.log())
	if err != nil {
		return false, err
	}
	defer v.close()
	for off := int64(0); off < size; {
		n, empty, err := v.extent(ctx, off, size-off)
		if err == nil && !empty {
			empty, err = allZeros(reader{ctx, v}, off, n)
		}
		if err != nil || !empty {
			return false, err
		}
		off += n
	}
	return true, nil
}

// reader implements io.ReaderAt for a volume.
type reader struct {
	ctx    context.Context
	volume *volume
}

func (r reader) ReadAt(p []byte, off int64) (int, error) {
	return len(p), r.volume.do(r.ctx, &nbdclient.Call{Command: proto.CmdRead, Data: p, Off: off})
}

// allZeros reports whether the length bytes at off are all zero.
func allZeros(from io.ReaderAt, off, length int64) (bool, error) {
	buf := make([]byte, 1<<20)
	for end := off + length; off < end; {
		n, err := from.ReadAt(buf[:min(int64(len(buf)), end-off)], off)
		if err != nil || !filetree.IsZero(buf[:n]) {
			return false, err
		}
		off += int64(n)
	}
	return true, nil
}
