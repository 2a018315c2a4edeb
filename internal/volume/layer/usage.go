package layer

import (
	"errors"
	"fmt"
	"path"
)

// Usage returns the replica's total disk usage in bytes, and the part of that total that is needed
// only for snapshots. The values are approximate while blocks are moving between layers.
func (f *Files) Usage() (used, snapshots uint64, err error) {
	if used, err = f.used(); err != nil {
		return 0, 0, err
	}
	// Scan without the lock. Large files take a long time, and holding the lock would delay a
	// snapshot and with it all writes.
	c, g := f.current(), f.geometry()
	for _, l := range c.layers[:c.target] {
		at := int64(0)
		err := fileExtents(l.data.data, 0, g.size, func(n int64, hole bool) bool {
			if !hole {
				snapshots += c.shadowedBytes(g, l, span{at, at + n})
			}
			at += n
			return true
		})
		if err != nil {
			return 0, 0, fmt.Errorf("replica %s: %w", f.dir, err)
		}
	}
	return used, min(snapshots, used), nil
}

// used returns the disk usage of all files, in bytes.
func (f *Files) used() (total uint64, _ error) {
	names, err := f.fs.ReadDir(f.dir)
	if err != nil {
		return 0, fmt.Errorf("replica %s: %w", f.dir, err)
	}
	for _, n := range names {
		file, err := f.fs.Open(path.Join(f.dir, n), false)
		if err != nil {
			continue // deleted concurrently
		}
		bytes, err := file.Used()
		if err = errors.Join(err, file.Close()); err != nil {
			return 0, fmt.Errorf("replica %s: %w", f.dir, err)
		}
		total += uint64(bytes)
	}
	return total, nil
}

// shadowedBytes returns how many bytes in a range of layer l are hidden by blocks in a newer layer.
func (c *chain) shadowedBytes(g geometry, l *layerFiles, s span) (bytes uint64) {
	for block := s.from / g.block; block*g.block < s.to; block++ {
		if b := g.span(block); c.bySlot[c.slot(block)] != l {
			bytes += uint64(min(b.to, s.to) - max(b.from, s.from))
		}
	}
	return bytes
}
