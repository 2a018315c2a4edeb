// Package chain puts together disks that are in several files: qcow2 with backing files, VMDK with a
// parent or in pieces, and VHD with or without parents.
//
// What lives here: which file needs which, and making one raw disk of them. A name within a file only
// chooses among the files that were given, and is never opened (docs/decisions/0059). What must not:
// disks that are whole in one file, which servers check and read (internal/image).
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

// be is the order of bytes in qcow2 and VHD.
var be = binary.BigEndian

// File is one that was given.
type File struct {
	// Path is absolute.
	Path string
	*io.SectionReader
	// meant is the path that it was found by.
	meant string
}

// Name is what messages call it.
func (f *File) Name() string { return filepath.Base(f.Path) }

// At is n bytes of the file; fewer where it ends before, or can't be read.
func (f *File) At(off int64, n int) []byte {
	b := make([]byte, n)
	n, _ = f.ReadAt(b, off)
	return b[:n]
}

// Files are all that were given.
type Files []*File

// Find is the file that another one means by a name: the one at that path, else the only one of that name.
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
			return f, f.standFor(meant)
		case f.Name() == path.Base(meant):
			named = append(named, f)
		}
	}
	switch len(named) {
	case 0:
		return nil, fmt.Errorf("%s needs %.200q: give that file, too", by.Name(), name)
	case 1:
		return named[0], named[0].standFor(meant)
	}
	return nil, fmt.Errorf("%s needs %.200q, and several files have that name: put the right one there", by.Name(), name)
}

// standFor refuses to take one file for two that have the same name.
func (f *File) standFor(meant string) error {
	if f.meant = cmp.Or(f.meant, meant); f.meant != meant {
		return fmt.Errorf("two disks are called %s, %.200q and %.200q: give both, at those paths", f.Name(), f.meant, meant)
	}
	return nil
}

// Disk is a file with all that it needs.
type Disk struct {
	*File
	// driver is QEMU's word for its format.
	driver string
	// Raw: it was said to be that.
	Raw    bool
	parent *Disk
	// pieces hold the data of a VMDK whose file only describes them; ids are the lines there by which it
	// and its parent are known.
	pieces []piece
	ids    string
	vhd    *vhd
}

// Whole reports whether a server can read the file as it is.
func (d *Disk) Whole() bool { return d.parent == nil && d.pieces == nil && d.vhd == nil }

// Uses reports whether a file is a part of the disk.
func (d *Disk) Uses(f *File) bool {
	return d != nil && (d.File == f || d.parent.Uses(f) || slices.ContainsFunc(d.pieces, func(p piece) bool { return p.file == f }))
}

// Disks are those that are known, and then those that the other files make, in their order. Each file is a
// part of one of them.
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
			return nil, fmt.Errorf("%s is newer than the disk that the description names: have that written again", f.Name())
		}
		disks = append(disks, found[i])
	}
	for _, f := range all {
		if !anyUses(disks, f) {
			return nil, errCircle(f)
		}
	}
	return disks, nil
}

func anyUses(disks []*Disk, f *File) bool {
	return slices.ContainsFunc(disks, func(d *Disk) bool { return d.Uses(f) })
}

func errCircle(f *File) error { return fmt.Errorf("%s is based on itself", f.Name()) }

// Disk is the one that ends with a file. raw: the file is known to be that, whatever its guest has
// written into it.
func (all Files) Disk(f *File, raw bool) (*Disk, error) { return all.open(f, raw, 0) }

// open is Disk for a file that so many are based on.
func (all Files) open(f *File, raw bool, depth int) (*Disk, error) {
	d := &Disk{File: f, driver: "raw", Raw: raw}
	var on base
	var err error
	switch head := f.At(0, sector); {
	case depth >= len(all):
		return nil, errCircle(f)
	case raw:
	case bytes.HasPrefix(head, []byte("QFI\xfb")):
		on, err = d.readQCOW2(all)
	case bytes.HasPrefix(head, []byte(sparseMark)), bytes.HasPrefix(head, []byte(describedMark)):
		on, err = d.readVMDK(all)
	case bytes.HasPrefix(head, []byte("vhdxfile")):
		d.driver = "vhdx"
	case bytes.HasPrefix(head, []byte(vhdMark)), footerOf(f) != nil:
		on, err = d.readVHD(all)
	}
	if err == nil && on.file != nil {
		d.parent, err = all.open(on.file, on.driver == "raw", depth+1)
	}
	if err != nil {
		return nil, err
	}
	if d.parent != nil && (on.driver != "" && on.driver != d.parent.driver || d.parent.vhd != nil && d.vhd == nil) {
		return nil, fmt.Errorf("%s can't be read on top of %s: make one file of them with `qemu-img convert`", f.Name(), on.file.Name())
	}
	return d, nil
}

// base is what a file says that it is based on. driver may be empty.
type base struct {
	file   *File
	driver string
}

func (f *File) damaged() error { return fmt.Errorf("%s is damaged or truncated", f.Name()) }
