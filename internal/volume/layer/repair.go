package layer

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file reads around damaged data, and repairs it.

// Content is the data of a volume (Files) or of one of its snapshots (View).
type Content interface {
	Size() int64
	Extents(off, n int64, found func(n int64, hole bool) bool) error
	read(p []byte, off int64) error
	withSlots(off, n int64, use func(c *chain, slot func(block int64) uint8) error) error
}

func (f *Files) read(p []byte, off int64) error { return f.ReadAt(p, off) }

func (f *Files) withSlots(_, _ int64, use func(c *chain, slot func(block int64) uint8) error) error {
	f.maps.RLock()
	defer f.maps.RUnlock()
	c := f.chain.Load()
	if c.where == nil {
		return use(c, func(int64) uint8 { return 0 })
	}
	return use(c, c.slot)
}

// Salvage fills p with the content at off, and puts the volume's wire.Marker in place of each damaged sector. Those
// sectors stay unreadable after a power failure.
func (f *Files) Salvage(c Content, p []byte, off int64) error {
	_, err := f.salvage(c.read, p, off)
	for _, l := range f.chain.Load().layers {
		l.data.syncCondemned()
	}
	return err
}

// salvage finds the damaged sectors by bisection, which also works for those in a base.
func (f *Files) salvage(read func(p []byte, off int64) error, p []byte, off int64) (damaged bool, _ error) {
	if err := read(p, off); !errors.Is(err, volume.ErrDamaged) {
		return false, err
	}
	half := len(p) / sectorSize / 2 * sectorSize
	if half == 0 {
		f.marker.Fill(p)
		return true, nil
	}
	if _, err := f.salvage(read, p[:half], off); err != nil {
		return true, err
	}
	_, err := f.salvage(read, p[half:], off+int64(half))
	return true, err
}

// readToCopy reads data that moves between layers. Damage does not fail the operation, but is copied as such.
func (f *Files) readToCopy(read func(p []byte, off int64) error, p []byte, off int64) error {
	damaged, err := f.salvage(read, p, off)
	if damaged {
		f.needsScrub.Store(true)
	}
	return err
}

// NeedsScrub reports whether damage was found, since the last scrub began, that the primary may not know of.
func (f *Files) NeedsScrub() bool { return f.needsScrub.Load() }

// BeginScrub resets the result of NeedsScrub.
func (f *Files) BeginScrub() { f.needsScrub.Store(false) }

var zeroRegionHash = sync.OnceValue(func() [sha256.Size]byte { return sha256.Sum256(make([]byte, RegionSize)) })

// Sum verifies a range, and returns a hash for the comparison with other replicas.
func (f *Files) Sum(c Content, off, n int64) (wire.Sum, error) {
	var bits [1]byte
	if err := hasData(c.Extents, off, n, n, bits[:]); err != nil {
		return wire.Sum{}, err
	}
	hash, state := zeroRegionHash(), uint8(wire.SumSame)
	if f.unverifiedAt(off) {
		state = wire.SumNew
	}
	if bits[0] != 0 || n != RegionSize {
		p := make([]byte, n)
		damaged, err := f.salvage(c.read, p, off)
		if err != nil {
			return wire.Sum{}, err
		}
		if hash = sha256.Sum256(p); damaged {
			state = wire.SumDiffers
		}
	}
	return wire.Sum{State: state, Sum: [16]byte(hash[:])}, nil
}

// Repair durably replaces the damaged sectors of a range by those of p, in whichever layer holds them. It never changes
// an intact sector. If ifRecorded is set, it uses only the pages of p that match their checksums. Otherwise it returns
// volume.ErrDamaged for damage in the base, which it leaves to its owner.
// Repair must not run concurrently with anything that moves blocks.
func (f *Files) Repair(content Content, off int64, p []byte, ifRecorded bool) error {
	g, s := f.geometry(), span{off, max(off, min(off+int64(len(p)), content.Size()))}
	var written []*checkedFile
	err := content.withSlots(off, s.len(), func(c *chain, slot func(int64) uint8) error {
		for page := range s.split(g.page()) {
			l := c.bySlot[slot(page.from/g.block)]
			if l == nil {
				continue
			}
			changed, err := l.data.repair(page, page.in(p, off), ifRecorded)
			if changed && !slices.Contains(written, l.data) {
				written = append(written, l.data)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil && !ifRecorded {
		err = f.checkRepaired(content, off, p)
	}
	for _, file := range written {
		err = cmp.Or(file.sync("repaired blocks"), err)
	}
	if err != nil {
		return fmt.Errorf("replica %s: repair %d bytes at %d: %w", f.dir, len(p), off, err)
	}
	return nil
}

func (f *Files) checkRepaired(content Content, off int64, p []byte) error {
	now := make([]byte, len(p))
	if err := f.Salvage(content, now, off); err != nil || !f.marker.Patch(now, p) {
		return err
	}
	f.needsScrub.Store(true) // That scrub confirms the repair of the base.
	return fmt.Errorf("the base image or snapshot has yet to be repaired: %w", volume.ErrDamaged)
}
