// Package vma reads the archives in which Proxmox VE's vzdump keeps machines. See vma_spec.txt of pve-qemu.
//
// What lives here: the archive's bytes, read once from first to last. What must not: what the
// configuration in it means (internal/image/vmimport).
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

// Mark is what an archive begins with.
const Mark = "VMA\x00"

// Sizes, and places in the header, in bytes.
const (
	block, cluster              = 4 << 10, 64 << 10
	extentHead                  = 512
	namesAt, textsAt, devicesAt = 2044, 3068, 4096
	leastHead, mostHead         = 12 << 10, 32 << 20
)

var (
	be           = binary.BigEndian
	errDamaged   = errors.New("the backup is damaged")
	errTruncated = errors.New("the backup is truncated")
)

// Archive is one whose header was read.
type Archive struct {
	// Configs are the files that describe the machine, by their names.
	Configs map[string]string
	// Devices are its disks, by their numbers.
	Devices map[byte]*Device

	from io.Reader
	id   []byte
}

// Device is a disk.
type Device struct {
	Name string
	Size int64 // in bytes
	// To gets what is not zeros; nil: nobody does.
	To io.WriterAt

	// seen has a bit for each cluster that has come, in words of 64; left is how many have not.
	seen map[int64]uint64
	left int64
}

// Open reads the header.
func Open(from io.Reader) (*Archive, error) {
	head := make([]byte, leastHead)
	if err := fill(from, head); err != nil {
		return nil, err
	}
	at, size, end := int(be.Uint32(head[48:])), int(be.Uint32(head[52:])), int(be.Uint32(head[56:]))
	if string(head[:4]) != Mark || be.Uint32(head[4:]) != 1 || end < leastHead || end > mostHead || at+size > end {
		return nil, errDamaged
	}
	head = append(head, make([]byte, end-leastHead)...)
	if err := fill(from, head[leastHead:]); err != nil {
		return nil, err
	}
	if !sealed(head, 32) {
		return nil, errDamaged
	}
	a := &Archive{Configs: map[string]string{}, Devices: map[byte]*Device{}, from: from, id: head[8:24]}
	blobs := head[at : at+size]
	for i := range 256 {
		if name := blob(blobs, head[namesAt+4*i:]); name != "" {
			a.Configs[name] = blob(blobs, head[textsAt+4*i:])
		}
		about := head[devicesAt+32*i:]
		if size := be.Uint64(about[8:]); size > volume.MaxSize {
			return nil, errors.New("a disk in the backup is larger than a volume can be")
		} else if size > 0 {
			a.Devices[byte(i)] = &Device{Name: blob(blobs, about), Size: int64(size), seen: map[int64]uint64{}, left: int64(size+cluster-1) / cluster}
		}
	}
	return a, nil
}

// blob is the text that a pointer leads to. Its length, unlike all else, is little-endian.
func blob(blobs, pointer []byte) string {
	at := int(be.Uint32(pointer))
	if at == 0 || at+2 > len(blobs) {
		return ""
	}
	end := min(len(blobs), at+2+int(binary.LittleEndian.Uint16(blobs[at:])))
	return strings.TrimSuffix(string(blobs[at+2:end]), "\x00")
}

// sealed reports whether a header has its own MD5 at a place, which it clears.
func sealed(head []byte, at int) bool {
	said := [md5.Size]byte(head[at:])
	clear(head[at : at+md5.Size])
	return md5.Sum(head) == said
}

func fill(from io.Reader, b []byte) error {
	_, err := io.ReadFull(from, b)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errTruncated
	}
	return err
}

// Extract writes the devices. Each cluster has to come once: the archive has no mark at its end.
func (a *Archive) Extract(ctx context.Context) error {
	head, buffer := make([]byte, extentHead), make([]byte, block)
	for ctx.Err() == nil {
		if _, err := io.ReadFull(a.from, head[:1]); errors.Is(err, io.EOF) {
			return a.complete()
		} else if err != nil {
			return err
		}
		if err := fill(a.from, head[1:]); err != nil {
			return err
		}
		if string(head[:4]) != "VMAE" || !bytes.Equal(head[8:24], a.id) || !sealed(head, 24) {
			return errDamaged
		}
		for about := head[40:]; len(about) > 0; about = about[8:] {
			if err := a.copyCluster(about, buffer); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// copyCluster takes the blocks of one, which 8 bytes of an extent's header are about.
func (a *Archive) copyCluster(about, buffer []byte) error {
	if about[3] == 0 {
		return nil
	}
	mask, d, n := be.Uint16(about), a.Devices[about[3]], int64(be.Uint32(about[4:]))
	if d == nil || n*cluster >= d.Size || d.seen[n/64]&(1<<(n%64)) != 0 {
		return errDamaged
	}
	d.seen[n/64] |= 1 << (n % 64)
	d.left--
	for off := n * cluster; mask != 0; mask, off = mask>>1, off+block {
		if mask&1 == 0 {
			continue
		}
		if err := fill(a.from, buffer); err != nil {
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
			return fmt.Errorf("%w: a part of %.40q is missing", errTruncated, d.Name)
		}
	}
	return nil
}
