package layer

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

const (
	// flatRegion is the number of bytes of a Flat that share a state.
	flatRegion = 64 << 20
	// flatHeader is the size of the boot ID that precedes the states in their file.
	flatHeader = sectorSize
)

// These are the states of a region. Any other value counts as regionSynced, so that damage does not end verification.
const (
	// regionUnverified means that the region has no valid checksums.
	regionUnverified = 'u'
	// regionDirty means that the checksums are valid until the power fails.
	regionDirty = 'd'
	// regionSynced means that the data and the checksums are durable.
	regionSynced = 's'
)

// Flat is a raw image with checksums, and without layers or stamps. It is safe for concurrent use.
//
// It works like the bitmap mode of dm-integrity: a region is durably marked as dirty before it is written, and a power
// failure makes the dirty regions unverified until Recompute has reached them.
type Flat struct {
	file      *checkedFile
	stateFile File
	// writing is read-locked by writes, and locked by the operations that must not overlap a write.
	writing sync.RWMutex
	// marking serializes the changes to states, which is replaced instead of modified.
	marking sync.Mutex
	states  atomic.Pointer[[]byte]
}

// FlatSidecars returns the names of the checksum file and of the state file. Versions without checksums delete hidden
// files when they start, so they leave no outdated checksums behind.
func FlatSidecars(name string) (sums, states string) {
	hidden := path.Join(path.Dir(name), "."+path.Base(name))
	return hidden + sumsSuffix, hidden + ".states"
}

// OpenFlat opens an existing raw image, and creates its other files if necessary. bootID identifies the current kernel
// boot. onMismatch is called for each damaged page.
func OpenFlat(fsys FS, name, volumeID, bootID string, onMismatch func()) (*Flat, error) {
	data, size, err := openSized(fsys, name)
	if err != nil {
		return nil, err
	}
	sumsName, statesName := FlatSidecars(name)
	sums, err := openSumsFile(fsys, sumsName, 0)
	if err != nil {
		return nil, errors.Join(err, data.Close())
	}
	f := &Flat{file: newCheckedFile(data, sums, pageSize)}
	f.file.marker, f.file.onMismatch, f.file.needsScrub = wire.NewMarker(volumeID), onMismatch, new(atomic.Bool)
	f.file.settled = make(stripeCache, maxCachedStripes)
	f.file.unverified = func(off int64) bool { return (*f.states.Load())[off/flatRegion] == regionUnverified }
	if f.stateFile, err = openSumsFile(fsys, statesName, 0); err != nil {
		return nil, errors.Join(err, f.file.Close())
	}
	if err := f.loadStates(size, bootID); err != nil {
		return nil, errors.Join(fmt.Errorf("open the checksums of %s: %w", name, err), f.Close())
	}
	return f, nil
}

func flatRegions(size int64) int64 { return (size + flatRegion - 1) / flatRegion }

func (f *Flat) loadStates(size int64, bootID string) error {
	header, stored := make([]byte, flatHeader), make([]byte, flatHeader+flatRegions(size))
	copy(header, bootID)
	_, _ = f.stateFile.ReadAt(stored, 0) // A missing state is like a damaged one.
	summed, err := f.file.sums.Size()
	if err != nil {
		return err
	}
	states, sameBoot := bytes.Clone(stored[flatHeader:]), bytes.HasPrefix(stored, header)
	if summed < sumsSize(size, pageSize) && (slices.Contains(states, regionDirty) || slices.Contains(states, regionSynced)) {
		return ErrLostSums // New checksums would vouch for damaged data.
	}
	for i, state := range states {
		switch {
		case summed == 0, state == regionDirty && !sameBoot:
			states[i] = regionUnverified
		case state != regionUnverified && state != regionDirty:
			states[i] = regionSynced
		}
	}
	if sameBoot && bytes.Equal(states, stored[flatHeader:]) && summed >= sumsSize(size, pageSize) {
		f.states.Store(&states)
		return f.stateFile.Sync() // A killed process may not have.
	}
	// The next two steps remove the evidence, so the states must be durable first.
	if err := f.storeStates(states); err != nil {
		return err
	}
	if _, err := f.stateFile.WriteAt(header, 0); err != nil {
		return err
	}
	return errors.Join(extend(f.file.sums, sumsSize(size, pageSize)), f.file.syncSums())
}

func (f *Flat) storeStates(states []byte) error {
	if _, err := f.stateFile.WriteAt(states, flatHeader); err != nil {
		return err
	}
	if err := syncFile(f.stateFile, "region states"); err != nil {
		return err
	}
	f.states.Store(&states)
	return nil
}

// mark durably changes the regions that touch a range from one state to another.
func (f *Flat) mark(s span, from, to byte) error {
	first, end := s.from/flatRegion, flatRegions(s.to)
	done := func() bool { return bytes.IndexByte((*f.states.Load())[first:end], from) < 0 }
	if done() {
		return nil
	}
	f.marking.Lock()
	defer f.marking.Unlock()
	if done() {
		return nil
	}
	states := bytes.Clone(*f.states.Load())
	copy(states[first:end], bytes.ReplaceAll(states[first:end], []byte{from}, []byte{to}))
	if to == regionSynced { // After an error, the file may have this state, so the next write must change it.
		f.states.Store(&states)
	}
	return f.storeStates(states)
}

// ReadAt fills p, or returns volume.ErrDamaged or the disk's error.
func (f *Flat) ReadAt(p []byte, off int64) error {
	err := f.file.ReadAt(p, off)
	if err == nil {
		return nil
	}
	if size, unknown := f.file.data.Size(); unknown == nil && size < off+int64(len(p)) {
		return fmt.Errorf("the data file was truncated to %d bytes: %w", size, volume.ErrDamaged)
	}
	return err
}

// Extents is like Base.Extents.
func (f *Flat) Extents(off, n int64, found func(n int64, hole bool) bool) error {
	return f.file.Extents(off, n, found)
}

// Damaged returns the parts of a range that cannot be read. They stay unreadable after a power failure.
func (f *Flat) Damaged(r volume.Range) (lost []volume.Range, _ error) {
	sector := make([]byte, sectorSize)
	for part := range volume.SplitRanges([]volume.Range{r}, sectorSize) {
		if err := f.ReadAt(sector, part.Start); errors.Is(err, volume.ErrDamaged) {
			lost = append(lost, part)
		} else if err != nil {
			return nil, err
		}
	}
	f.file.syncCondemned()
	return volume.MergeRanges(lost), nil
}

// HasMarker reports whether p contains the marker of a lost sector, and so could not be read back.
func (f *Flat) HasMarker(p []byte) bool { return len(f.file.marker.Find(p, 0)) > 0 }

// WriteAt writes whole sectors.
func (f *Flat) WriteAt(p []byte, off int64) error {
	f.writing.RLock()
	defer f.writing.RUnlock()
	return f.put(spanOf(p, off), p)
}

// Punch zeroes and deallocates whole sectors.
func (f *Flat) Punch(off, n int64) error {
	f.writing.Lock() // It could otherwise delete the data of an overlapping write, but not the checksums.
	defer f.writing.Unlock()
	return f.put(span{off, off + n}, nil)
}

func (f *Flat) put(s span, p []byte) error {
	if flatRegions(s.to) > int64(len(*f.states.Load())) {
		return fmt.Errorf("write at offset %d: the data file was truncated", s.from)
	}
	if err := f.mark(s, regionSynced, regionDirty); err != nil {
		return err
	}
	return f.file.put(s, p, false)
}

// Sync makes the data durable.
func (f *Flat) Sync() error { return f.file.data.Sync() }

// Checkpoint makes the data and the checksums durable, so that they stay protected across a power failure. It pauses
// writes. syncData must call Sync, and must also fail if an earlier Sync has.
func (f *Flat) Checkpoint(syncData func() error) error {
	if bytes.IndexByte(*f.states.Load(), regionDirty) < 0 {
		return nil
	}
	_, _ = syncData(), f.file.syncSums() // This shortens the pause. Both would fail again below.
	f.writing.Lock()
	defer f.writing.Unlock()
	all := span{0, int64(len(*f.states.Load())) * flatRegion}
	if err := f.file.syncSums(); err != nil { // The kernel may drop the checksums, as a power failure would.
		return errors.Join(err, f.mark(all, regionDirty, regionUnverified))
	}
	if err := syncData(); err != nil {
		return err
	}
	return f.mark(all, regionDirty, regionSynced)
}

// Unverified returns the offsets of the regions that lack checksums.
func (f *Flat) Unverified() (offsets []int64) {
	for i, state := range *f.states.Load() {
		if state == regionUnverified {
			offsets = append(offsets, int64(i)*flatRegion)
		}
	}
	return offsets
}

// Recompute gives an unverified region its checksums. If the rest of the image was never written, it handles all of it.
func (f *Flat) Recompute(off int64) error {
	size, err := f.file.data.Size()
	if err != nil || !f.file.unverified(off) {
		return err
	}
	s := span{off, size}
	e := f.file.entries(s)
	hasData, dataErr := f.file.data.HasData(s.from, s.len())
	hasSums, sumsErr := f.file.sums.HasData(e.from, e.len())
	if err := errors.Join(dataErr, sumsErr); err != nil {
		return err
	}
	if hasData || hasSums {
		s.to = min(size, s.from+flatRegion)
		if _, err := f.file.recompute(s); err != nil {
			return err
		}
	}
	f.writing.RLock() // A checkpoint that has synced the checksums already must not see this region.
	defer f.writing.RUnlock()
	return f.mark(s, regionUnverified, regionDirty)
}

// Grow extends the image, unless it is large enough. The new size is durable after Sync.
func (f *Flat) Grow(size int64) error {
	f.writing.Lock()
	defer f.writing.Unlock()
	has, err := f.file.data.Size()
	if err != nil || has >= size {
		return err
	}
	states := bytes.Clone(*f.states.Load())
	for int64(len(states)) < flatRegions(size) {
		states = append(states, regionSynced)
	}
	if err := f.storeStates(states); err != nil {
		return err
	}
	if err := errors.Join(extend(f.file.sums, sumsSize(size, pageSize)), f.file.syncSums()); err != nil {
		return err
	}
	if err := f.file.data.Truncate(size); err != nil {
		return err
	}
	// If the new range has checksums already, the file was truncated. Reading the lost pages condemns them.
	defer f.file.syncCondemned()
	p := make([]byte, 1)
	return f.file.eachSummed(span{has, size}, func(page span) { _ = f.file.ReadAt(p, page.from) })
}

// Close closes the files without writing anything.
func (f *Flat) Close() error { return errors.Join(f.file.Close(), f.stateFile.Close()) }
