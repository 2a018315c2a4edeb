// Package chain flattens disks that span several files: qcow2 with backing files, VMDK with a
// parent or several extents, and VHD with or without parents.
//
// It resolves the dependencies between the files and produces one raw disk. A file name found
// inside an image only selects among the files that the user supplied, and is never opened
// (docs/decisions/0059). Self-contained disks are validated and read by the server
// (internal/image).
package chain

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/volume"
)

const sector = volume.SectorSize

// be is the byte order of qcow2 and VHD.
var be = binary.BigEndian

// File is an input file supplied by the user.
type File struct {
	// Path is absolute.
	Path string
	*io.SectionReader
	// referencedAs is the path by which another file referenced this one.
	referencedAs string
}

// Name returns the base name, for use in messages.
func (f *File) Name() string { return filepath.Base(f.Path) }

// At returns n bytes at offset off, or fewer on EOF or a read error.
func (f *File) At(off int64, n int) []byte {
	b := make([]byte, n)
	n, _ = f.ReadAt(b, off)
	return b[:n]
}

// Files is the set of input files.
type Files []*File

// Find returns the supplied file that matches name, which is a reference found in another file. It
// prefers the file at that exact path. Otherwise it returns the file with the same base name,
// provided that there is only one.
func (all Files) Find(name string, by *File) (*File, error) {
	meant := strings.ReplaceAll(name, `\`, "/")
	if !path.IsAbs(meant) {
		meant = filepath.Join(filepath.Dir(by.Path), meant)
	}
	var named []*File
	for _, f := range all {
		switch {
		case f == by:
		case f.Path == meant:
			return f, f.claim(meant)
		case f.Name() == path.Base(meant):
			named = append(named, f)
		}
	}
	switch len(named) {
	case 0:
		return nil, fmt.Errorf("%s needs %.200q: add that file to the import", by.Name(), name)
	case 1:
		return named[0], named[0].claim(meant)
	}
	return nil, fmt.Errorf("%s needs %.200q, but several files have that name: put the right one at that path", by.Name(), name)
}

// claim records that f is the file that was chosen for a path referenced by another image file. It
// returns an error if f has already been chosen for a different path with the same base name. Two
// different paths refer to different disks, so f cannot stand for both.
func (f *File) claim(meant string) error {
	if f.referencedAs = cmp.Or(f.referencedAs, meant); f.referencedAs != meant {
		return fmt.Errorf("two disks are named %s (%.200q and %.200q): supply both at those paths", f.Name(), f.referencedAs, meant)
	}
	return nil
}

// Disk is an image file together with the files that it depends on.
type Disk struct {
	*File
	// driver is QEMU's name for the format.
	driver string
	// Raw is set if the format was declared to be raw.
	Raw    bool
	parent *Disk
	// extents holds the data files of a VMDK descriptor. ids holds the descriptor's CID and
	// parentCID lines.
	extents []extent
	ids     string
	vhd     *vhd
}

// SelfContained reports whether a server can read the file as is.
func (d *Disk) SelfContained() bool { return d.parent == nil && d.extents == nil && d.vhd == nil }

// Uses reports whether f is part of the disk.
func (d *Disk) Uses(f *File) bool {
	return d != nil && (d.File == f || d.parent.Uses(f) || slices.ContainsFunc(d.extents, func(p extent) bool { return p.file == f }))
}

// Disks groups the files into disks. Its argument lists the disks that have already been
// identified, and these come first in the result. They are followed, in order, by the disks
// assembled from the remaining files. Every file must belong to one of the disks.
func (all Files) Disks(known []*Disk) ([]*Disk, error) {
	found, failed := make([]*Disk, len(all)), make([]error, len(all))
	for i, f := range all {
		found[i], failed[i] = all.Disk(f, false)
	}
	disks := slices.Clone(known)
	for i, f := range all {
		if anyUses(slices.Concat(known, found[:i], found[i+1:]), f) {
			continue
		}
		if failed[i] != nil {
			return nil, failed[i]
		}
		if slices.ContainsFunc(known, func(d *Disk) bool { return found[i].Uses(d.File) }) {
			return nil, fmt.Errorf("%s is newer than the disk in the machine's configuration, which is out of date: "+
				"export the configuration again",
				f.Name())
		}
		disks = append(disks, found[i])
	}
	for _, f := range all {
		if !anyUses(disks, f) {
			return nil, errCycle(f)
		}
	}
	return disks, nil
}

func anyUses(disks []*Disk, f *File) bool {
	return slices.ContainsFunc(disks, func(d *Disk) bool { return d.Uses(f) })
}

func errCycle(f *File) error { return fmt.Errorf("%s has a circular backing chain", f.Name()) }

// Disk returns the disk whose top layer is f. If raw is set, f is treated as raw even if the guest
// has written data that looks like an image header.
func (all Files) Disk(f *File, raw bool) (*Disk, error) { return all.open(f, raw, 0) }

// open implements Disk for a file at the given depth in the backing chain.
func (all Files) open(f *File, raw bool, depth int) (*Disk, error) {
	d := &Disk{File: f, driver: "raw", Raw: raw}
	var backing backingRef
	var err error
	switch head := f.At(0, sector); {
	case depth >= len(all):
		return nil, errCycle(f)
	case raw:
	case bytes.HasPrefix(head, []byte("QFI\xfb")):
		backing, err = d.readQCOW2(all)
	case bytes.HasPrefix(head, []byte(sparseMagic)), bytes.HasPrefix(head, []byte(descriptorMagic)):
		backing, err = d.readVMDK(all)
	case bytes.HasPrefix(head, []byte("vhdxfile")):
		d.driver = "vhdx"
	case bytes.HasPrefix(head, []byte(vhdMagic)), footerOf(f) != nil:
		backing, err = d.readVHD(all)
	}
	if err == nil && backing.file != nil {
		d.parent, err = all.open(backing.file, backing.driver == "raw", depth+1)
	}
	if err != nil {
		return nil, err
	}
	if d.parent != nil && (backing.driver != "" && backing.driver != d.parent.driver || d.parent.vhd != nil && d.vhd == nil) {
		return nil, fmt.Errorf("cannot read %s on top of %s: flatten them with `qemu-img convert`", f.Name(), backing.file.Name())
	}
	return d, nil
}

// backingRef is a file's reference to its backing file. driver may be empty.
type backingRef struct {
	file   *File
	driver string
}

func (f *File) damaged() error { return fmt.Errorf("%s is damaged or truncated", f.Name()) }
