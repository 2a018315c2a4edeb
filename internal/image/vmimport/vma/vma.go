// Package vma reads the VMA archives that Proxmox VE's vzdump writes. See vma_spec.txt in pve-qemu.
//
// It reads an archive sequentially, in a single pass. Interpreting the machine configuration is
// left to internal/image/vmimport.
package vma

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/argon-cluster/argon/internal/volume"
)

// Magic is the signature at the start of an archive.
const Magic = "VMA\x00"

// Sizes and header offsets, in bytes.
const (
	block, cluster               = 4 << 10, 64 << 10
	extentHead                   = 512
	namesAt, textsAt, devicesAt  = 2044, 3068, 4096
	minHeaderSize, maxHeaderSize = 12 << 10, 32 << 20
)

var (
	be           = binary.BigEndian
	errDamaged   = errors.New("the backup is damaged")
	errTruncated = errors.New("the backup is truncated")
)

// Archive is a VMA archive whose header has been read.
type Archive struct {
	// Configs holds the machine's configuration files by name.
	Configs map[string]string
	// Devices holds the disks by device ID.
	Devices map[byte]*Device

	from io.Reader
	id   []byte
}

// Device is a disk in the archive.
type Device struct {
	Name string
	Size int64 // in bytes
	// To receives the non-zero data. If nil, the data is discarded.
	To io.WriterAt

	// seen is a bitmap of the clusters read so far, in 64-bit words. left counts the missing
	// clusters.
	seen map[int64]uint64
	left int64
}

// Open reads and validates the archive header.
func Open(from io.Reader) (*Archive, error) {
	head := make([]byte, minHeaderSize)
	if err := readFull(from, head); err != nil {
		return nil, err
	}
	at, size, end := int(be.Uint32(head[48:])), int(be.Uint32(head[52:])), int(be.Uint32(head[56:]))
	if string(head[:4]) != Magic || be.Uint32(head[4:]) != 1 || end < minHeaderSize || end > maxHeaderSize || at+size > end {
		return nil, errDamaged
	}
	head = append(head, make([]byte, end-minHeaderSize)...)
	if err := readFull(from, head[minHeaderSize:]); err != nil {
		return nil, err
	}
	if !checksumValid(head, 32) {
		return nil, errDamaged
	}
	a := &Archive{Configs: map[string]string{}, Devices: map[byte]*Device{}, from: from, id: head[8:24]}
	blobs := head[at : at+size]
	for i := range 256 {
		if name := blob(blobs, head[namesAt+4*i:]); name != "" {
			a.Configs[name] = blob(blobs, head[textsAt+4*i:])
		}
		entry := head[devicesAt+32*i:]
		if size := be.Uint64(entry[8:]); size > volume.MaxSize {
			return nil, errors.New("a disk in the backup exceeds the maximum volume size")
		} else if size > 0 {
			a.Devices[byte(i)] = &Device{
				Name: blob(blobs, entry), Size: int64(size), seen: map[int64]uint64{},
				left: int64(size+cluster-1) / cluster,
			}
		}
	}
	return a, nil
}

// blob returns the string that pointer refers to in the header's blob buffer. The string's length
// prefix is the only little-endian field in the VMA format.
func blob(blobs, pointer []byte) string {
	at := int(be.Uint32(pointer))
	if at == 0 || at+2 > len(blobs) {
		return ""
	}
	end := min(len(blobs), at+2+int(binary.LittleEndian.Uint16(blobs[at:])))
	return strings.TrimSuffix(string(blobs[at+2:end]), "\x00")
}

// checksumValid reports whether a header matches the MD5 digest that it contains at the given
// offset. It zeroes the digest field in head.
func checksumValid(head []byte, at int) bool {
	want := [md5.Size]byte(head[at:])
	clear(head[at : at+md5.Size])
	return md5.Sum(head) == want
}

func readFull(from io.Reader, b []byte) error {
	_, err := io.ReadFull(from, b)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errTruncated
	}
	return err
}

// Extract writes the data of each disk in the archive to that disk's Device.To. It fails unless
// every cluster of every disk appears exactly once. This check also detects truncation, because the
// archive has no end marker.
func (a *Archive) Extract(ctx context.Context) error {
	head, buffer := make([]byte, extentHead), make([]byte, block)
	for ctx.Err() == nil {
		if _, err := io.ReadFull(a.from, head[:1]); errors.Is(err, io.EOF) {
			return a.complete()
		} else if err != nil {
			return err
		}
		if err := readFull(a.from, head[1:]); err != nil {
			return err
		}
		if string(head[:4]) != "VMAE" || !bytes.Equal(head[8:24], a.id) || !checksumValid(head, 24) {
			return errDamaged
		}
		for entry := head[40:]; len(entry) > 0; entry = entry[8:] {
			if err := a.copyCluster(entry, buffer); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// copyCluster copies the blocks of the cluster described by an 8-byte entry of an extent header.
func (a *Archive) copyCluster(entry, buffer []byte) error {
	if entry[3] == 0 {
		return nil
	}
	mask, d, n := be.Uint16(entry), a.Devices[entry[3]], int64(be.Uint32(entry[4:]))
	if d == nil || n*cluster >= d.Size || d.seen[n/64]&(1<<(n%64)) != 0 {
		return errDamaged
	}
	d.seen[n/64] |= 1 << (n % 64)
	d.left--
	for off := n * cluster; mask != 0; mask, off = mask>>1, off+block {
		if mask&1 == 0 {
			continue
		}
		if err := readFull(a.from, buffer); err != nil {
			return err
		}
		if d.To != nil && off < d.Size {
			if _, err := d.To.WriteAt(buffer[:min(block, d.Size-off)], off); err != nil {
				return err
			}
		}
	}
	return nil
}

func (a *Archive) complete() error {
	for _, d := range a.Devices {
		if d.left > 0 {
			return fmt.Errorf("%w: part of %.40q is missing", errTruncated, d.Name)
		}
	}
	return nil
}
