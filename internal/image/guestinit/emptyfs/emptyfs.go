// Package emptyfs packs file systems that have no files yet, and writes them to blank disks: a
// machine of a program has no mkfs.
//
// What lives here: the pack's form, in which a file system of a TiB has some kilobytes. What must
// not: making file systems (image/bootdisk), and growing and mounting them (guestinit).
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

// piece is what is written at once, in bytes. A disk is blank if it has nothing in the first one.
const piece = 1 << 20

// A pack is a sequence of pieces, compressed, each behind its number. The first one of the disk
// comes last: without it there is no file system.

// Pack packs a file that holds a file system. Its holes take no time.
func Pack(f *os.File) ([]byte, error) {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	data, nothing := make([]byte, piece), make([]byte, piece)
	add := func(number int64) error {
		clear(data)
		if _, err := f.ReadAt(data, number*piece); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if number > 0 && bytes.Equal(data, nothing) {
			return nil
		}
		_ = binary.Write(w, binary.BigEndian, number) // a buffer takes all
		_, err := w.Write(data)
		return err
	}
	for at := int64(piece); ; {
		next, err := unix.Seek(int(f.Fd()), at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			break
		}
		if err == nil {
			err = add(next / piece)
		}
		if err != nil {
			return nil, fmt.Errorf("packing a file system: %w", err)
		}
		at = (next/piece + 1) * piece
	}
	if err := errors.Join(add(0), w.Close()); err != nil {
		return nil, fmt.Errorf("packing a file system: %w", err)
	}
	return out.Bytes(), nil
}

// Unpack writes a pack to a blank disk. One that was cut off on its way leaves the disk blank.
func Unpack(pack []byte, disk *os.File) error {
	r, err := gzip.NewReader(bytes.NewReader(pack))
	if err != nil {
		return err
	}
	data := make([]byte, piece)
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
			_, err = disk.WriteAt(data, number*piece)
		}
		if err != nil {
			return err
		}
	}
}

// Blank reports whether a disk begins with nothing. All that could be on it begins otherwise.
func Blank(disk io.ReaderAt) (bool, error) {
	head := make([]byte, piece)
	_, err := disk.ReadAt(head, 0)
	return bytes.Equal(head, make([]byte, piece)), err
}
