package layer

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"sync"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file verifies snapshots against checksums and repairs them. A snapshot is immutable, so its
// checksum records stay valid for its lifetime.

func snapshotSumsName(id uint32) string { return fmt.Sprintf("snapshot-%08d.sums", id) }

// snapshotSums keeps one snapshot's checksum file open during a scan over the snapshot's regions.
// The file's records have the same format as the records in the volume's checksum file. Each
// record's stamp is the generation in which the snapshot was taken.
type snapshotSums struct {
	mu   sync.Mutex
	id   uint32 // 0 if no file is open
	file File
}

// open opens the checksum file of the snapshot that e describes. If the file does not exist and the
// create argument is false, open returns nil. The caller must hold s.mu.
func (s *snapshotSums) open(f *Files, e Entry, create bool) (File, error) {
	if s.id == e.Snapshot {
		return s.file, nil
	}
	if err := s.close(); err != nil {
		return nil, err
	}
	name := path.Join(f.dir, snapshotSumsName(e.Snapshot))
	file, err := openSums(f.fs, name, create, regions(e.Size, f.sb.Load().RegionSize))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	s.id, s.file = e.Snapshot, file
	return file, nil
}

func (s *snapshotSums) close() error {
	file := s.file
	s.id, s.file = 0, nil
	if file == nil {
		return nil
	}
	return file.Close()
}

func (f *Files) closeSnapshotSums() error {
	f.frozen.mu.Lock()
	defer f.frozen.mu.Unlock()
	return f.frozen.close()
}

// removeSnapshotSums deletes the checksums of a deleted snapshot.
func (f *Files) removeSnapshotSums(id uint32) error {
	return errors.Join(f.closeSnapshotSums(), f.fs.RemoveAll(path.Join(f.dir, snapshotSumsName(id))))
}

// snapshotRecord returns the checksum record of a snapshot's region.
func (f *Files) snapshotRecord(e Entry, region int) (s sumRecord, ok bool, err error) {
	f.frozen.mu.Lock()
	defer f.frozen.mu.Unlock()
	file, err := f.frozen.open(f, e, false)
	if err != nil || file == nil {
		return s, false, err
	}
	s, ok = readSum(file, region)
	return s, ok && (s.stamp == e.Generation || f.hooks.StaleSums), nil
}

// recordSnapshot stores the checksum record of a snapshot's region.
func (f *Files) recordSnapshot(e Entry, region int, s sumRecord) error {
	f.frozen.mu.Lock()
	defer f.frozen.mu.Unlock()
	file, err := f.frozen.open(f, e, true)
	if err == nil {
		s.stamp = e.Generation
		err = writeSum(file, region, s)
	}
	if err != nil && !IsFull(err) {
		return fmt.Errorf("replica %s: save the checksum of snapshot %d: %w", f.dir, e.Snapshot, err)
	}
	return nil
}

// SnapshotSum is like Sum for the first n bytes of a snapshot's region. n is the region size, or
// less for the last region. If no checksum is known yet, SnapshotSum records one. The snapshot must
// be durable.
func (f *Files) SnapshotSum(v *View, region int, n int64) (wire.Sum, error) {
	actual, err := f.computeSum(v, int64(region)*f.geometry().region, n)
	if err != nil {
		return wire.Sum{}, err
	}
	out, e, err := f.compareSnapshotSum(v, region, actual)
	if err == nil && out.State == wire.SumNew {
		err = f.recordSnapshot(e, region, actual)
	}
	return out, err
}

// ReadVerified is like ReadAt for whole regions, except that the last may be short. It returns
// volume.ErrDamaged if a region does not match its known checksum.
func (v *View) ReadVerified(p []byte, off int64) error {
	if err := v.ReadAt(p, off); err != nil {
		return err
	}
	return v.verify(p, off, false)
}

// MatchesRecorded returns volume.ErrDamaged unless every region of p has a recorded checksum and matches it.
func (v *View) MatchesRecorded(p []byte, off int64) error { return v.verify(p, off, true) }

func (v *View) verify(p []byte, off int64, mustBeRecorded bool) error {
	size := v.f.geometry().region
	for at := int64(0); at < int64(len(p)); at += size {
		part := p[at:min(at+size, int64(len(p)))]
		region := int((off + at) / size)
		out, _, err := v.f.compareSnapshotSum(v, region, sumOf(sha256.Sum256(part), int64(len(part))))
		if err != nil {
			return err
		}
		if out.State == wire.SumDiffers || mustBeRecorded && out.State != wire.SumSame {
			return fmt.Errorf("snapshot %d, region %d, at %d: %w", v.id, region, off+at, volume.ErrDamaged)
		}
	}
	return nil
}

// compareSnapshotSum compares the checksum of a snapshot's region with the recorded checksum. It
// uses the checksum recorded for this snapshot if there is one. Otherwise it uses the checksum
// recorded for a later snapshot or for the live volume, provided that the region has not changed
// since this snapshot.
func (f *Files) compareSnapshotSum(v *View, region int, actual sumRecord) (out wire.Sum, e Entry, err error) {
	out = wire.Sum{State: wire.SumNew, Sum: actual.sum}
	f.maps.RLock()
	defer f.maps.RUnlock()
	c, index, err := v.position()
	if err != nil {
		return out, e, err
	}
	e = c.entries[index]
	// Read the region's stamp first, and check afterwards that the region is unmodified since the
	// snapshot. In the opposite order, a write between the two steps could advance the stamp. The
	// checksum recorded for that later stamp would describe different content.
	stamp := f.stampOf(c, region)
	for i := index; i < len(c.layers); i++ {
		if i > index {
			if holds, err := c.layers[i].table.holds(region); holds || err != nil {
				return out, e, err
			}
		}
		if c.entries[i].Snapshot == 0 {
			continue
		}
		recorded, ok, err := f.snapshotRecord(c.entries[i], region)
		if err != nil || ok && recorded.length == actual.length {
			out.State = sumState(recorded, actual)
			return out, e, err
		}
	}
	recorded, ok, err := f.volumeRecord(region)
	if ok && recorded.stamp == stamp && recorded.length == actual.length {
		out.State = sumState(recorded, actual)
	}
	return out, e, err
}

func sumState(recorded, actual sumRecord) uint8 {
	if recorded.sum == actual.sum {
		return wire.SumSame
	}
	return wire.SumDiffers
}

// inheritSum copies the volume's checksum record to the newest snapshot if the region has not
// changed since that snapshot. The copy stays valid after the next write has invalidated the
// volume's record.
func (f *Files) inheritSum(region int, actual sumRecord) error {
	f.maps.RLock()
	defer f.maps.RUnlock()
	c := f.chain.Load()
	if c.where == nil || c.target == 0 || c.holdsAny(f.geometry(), region) {
		return nil
	}
	e := c.entries[c.target-1]
	if end := int64(region)*f.geometry().region + int64(actual.length); end > int64(e.Size) {
		return nil // the snapshot covers less of the region
	}
	if _, ok, err := f.snapshotRecord(e, region); ok || err != nil {
		return err
	}
	return f.recordSnapshot(e, region, actual)
}

// position returns the chain and the index of the view's newest layer. The caller must hold f.maps
// shared.
func (v *View) position() (*chain, int, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	c, err := v.current()
	return c, v.index, err
}

// Repair restores a damaged range of a snapshot. p holds the range's original content, and blocks
// that differ from p are rewritten in place. Repair returns volume.ErrDamaged if a damaged block
// belongs to the base, which is not writable. Repair must not run concurrently with anything that
// moves blocks.
func (f *Files) Repair(v *View, off int64, p []byte) error {
	g := f.geometry()
	written := map[*layerFiles]bool{}
	err := v.withSlots(off, int64(len(p)), func(c *chain, slot func(int64) uint8) error {
		for at, end := off, off+int64(len(p)); at < end; {
			block := at / g.block
			s := span{at, min((block+1)*g.block, end)}
			l := c.bySlot[slot(block)]
			differs, err := c.differs(slot(block), s, p[s.from-off:s.to-off])
			switch {
			case err != nil:
				return err
			case differs && l == nil:
				return fmt.Errorf("data at offset %d belongs to the base image or snapshot, which must be repaired: %w",
					s.from, volume.ErrDamaged)
			case differs:
				written[l] = true
				if err := putThin(l.data, s.from, p[s.from-off:s.to-off]); err != nil {
					return err
				}
			}
			at = s.to
		}
		return nil
	})
	for l := range written {
		err = errors.Join(err, syncFile(l.data, "repaired blocks"))
	}
	if err != nil {
		return fmt.Errorf("replica %s: repair %d bytes at %d of snapshot %d: %w", f.dir, len(p), off, v.id, err)
	}
	return nil
}

// differs reports whether a range of a layer differs from p. The layer is given by its slot, which
// is its identifier in the block map.
func (c *chain) differs(slot uint8, s span, p []byte) (bool, error) {
	actual := make([]byte, s.len())
	err := c.readSlot(slot, actual, s.from)
	return !bytes.Equal(actual, p), err
}
