// Package emptyfs stores empty file systems in a compact form, called a pack, and writes them to
// blank disks. It exists because a machine that runs an app has no mkfs.
//
// In the pack format, a 1 TiB file system takes a few kilobytes. Package image/bootdisk creates the
// file systems, and guestinit grows and mounts them.
package emptyfs

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// chunkSize is the unit of writing, in bytes. A disk is blank if its first chunk is all zeros.
const chunkSize = 1 << 20

// A pack is a gzip-compressed sequence of chunks, each preceded by its index. A disk counts as
// blank while its first chunk is all zeros. That chunk therefore comes last in the pack, so that a
// partly written disk still counts as blank.

// Pack packs a file that contains a file system. Holes are skipped without being read.
func Pack(f *os.File) ([]byte, error) {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	data, zeros := make([]byte, chunkSize), make([]byte, chunkSize)
	add := func(number int64) error {
		clear(data)
		if _, err := f.ReadAt(data, number*chunkSize); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if number > 0 && bytes.Equal(data, zeros) {
			return nil
		}
		_ = binary.Write(w, binary.BigEndian, number) // writes to a Buffer never fail
		_, err := w.Write(data)
		return err
	}
	for at := int64(chunkSize); ; {
		next, err := unix.Seek(int(f.Fd()), at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			break
		}
		if err == nil {
			err = add(next / chunkSize)
		}
		if err != nil {
			return nil, fmt.Errorf("compress the empty file system image: %w", err)
		}
		at = (next/chunkSize + 1) * chunkSize
	}
	if err := errors.Join(add(0), w.Close()); err != nil {
		return nil, fmt.Errorf("compress the empty file system image: %w", err)
	}
	return out.Bytes(), nil
}

// Unpack writes a packed file system (the output of Pack) to a blank disk. If Unpack is
// interrupted, the disk still counts as blank.
func Unpack(pack []byte, disk *os.File) error {
	r, err := gzip.NewReader(bytes.NewReader(pack))
	if err != nil {
		return err
	}
	data := make([]byte, chunkSize)
	for {
		var number int64
		err := binary.Read(r, binary.BigEndian, &number)
		if errors.Is(err, io.EOF) {
			return disk.Sync()
		}
		if err == nil {
			_, err = io.ReadFull(r, data)
		}
		if err == nil && number == 0 {
			err = disk.Sync()
		}
		if err == nil {
			_, err = disk.WriteAt(data, number*chunkSize)
		}
		if err != nil {
			return err
		}
	}
}

// Blank reports whether a disk's first chunk is all zeros. A disk that is in use always has nonzero
// data in that chunk.
func Blank(disk io.ReaderAt) (bool, error) {
	head := make([]byte, chunkSize)
	_, err := disk.ReadAt(head, 0)
	return bytes.Equal(head, make([]byte, chunkSize)), err
}
