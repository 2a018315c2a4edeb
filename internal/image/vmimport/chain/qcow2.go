package chain

import "fmt"

// readQCOW2 finds the backing file. See QEMU's docs/interop/qcow2.rst, "Header".
func (d *Disk) readQCOW2(all Files) (backing backingRef, err error) {
	const (
		dataFile      = 1 << 2 // incompatible feature bit
		backingFormat = 0xe2792aca
		longestName   = 1023
	)
	d.driver = "qcow2"
	head := d.At(0, 64<<10)
	if len(head) < sector {
		return backing, d.damaged()
	}
	extensions := head[72:]
	if be.Uint32(head[4:]) >= 3 {
		if be.Uint64(head[72:])&dataFile != 0 {
			return backing, fmt.Errorf("%s stores its data in another file: flatten it with `qemu-img convert`", d.Name())
		}
		extensions = head[min(len(head), int(be.Uint32(head[100:]))):]
	}
	for len(extensions) >= 8 && be.Uint32(extensions) != 0 {
		size := int(be.Uint32(extensions[4:]))
		if be.Uint32(extensions) == backingFormat {
			backing.driver = string(extensions[8:min(len(extensions), 8+size)])
		}
		extensions = extensions[min(len(extensions), 8+(size+7)&^7):]
	}
	if at, size := be.Uint64(head[8:]), be.Uint32(head[16:]); at != 0 && size != 0 {
		backing.file, err = all.Find(string(d.At(int64(at), int(min(size, longestName)))), d.File)
	}
	return backing, err
}
