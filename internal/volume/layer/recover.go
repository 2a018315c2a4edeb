package layer

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"slices"
	"sync"
	"sync/atomic"
)

// This file keeps a power failure from causing false checksum mismatches.
//
// A flush syncs only the data, because a second sync would halve the rate of a database. As in the bitmap mode of
// dm-integrity, the replica instead knows which regions may have unsynced checksums, and recomputes those after a power
// failure. The stamps serve as the bitmap.
//
// Invariant: a readable page whose checksum is not durable lies above the first SumState.Layers layers, and its region
// is stamped with SumState.Before or later.

// SumState is the part of the superblock that records which checksums are durable. The zero value describes a replica that
// has no checksums.
type SumState struct {
	// Before is a generation. The writes of all earlier generations have durable checksums. It is Unknown if all do.
	Before uint64
	// Layers is the number of oldest layers that belong to snapshots and have durable checksums.
	Layers uint8
	// Valid is false if the other checksums must be recomputed.
	Valid bool
	// TableWrites is a lower bound for the sum of the sequence numbers of all table pages. It reveals a wiped table.
	TableWrites uint64
}

// after returns the state after a change of the replica's list of layers.
func (s SumState) after(old, layers []Entry) SumState {
	unchanged := 0
	for i := 0; i < min(int(s.Layers), len(old), len(layers)) && old[i] == layers[i]; i++ {
		if layers[i].Snapshot != 0 {
			unchanged = i + 1
		}
	}
	if s.Layers = uint8(unchanged); len(layers) < len(old) {
		s.TableWrites = 0
	}
	return s
}

// sumTracker upholds the invariant while a replica is open.
type sumTracker struct {
	checkpointing sync.Mutex
	// writing is read-locked by each write, so that a checkpoint can wait for the writes that precede it.
	writing sync.RWMutex
	// oldest is the oldest generation that was written since the last checkpoint began. It is never below
	// SumState.Before. Changes of either value hold the lowering mutex.
	oldest   atomic.Uint64
	lowering sync.Mutex

	// The checksums must be recomputed for the regions that have the stamp from or a later one, starting at next.
	from uint64
	next atomic.Int64
}

// allRecomputed is the value of sumTracker.next once all checksums are valid.
const allRecomputed = math.MaxInt64

// openSums starts tracking the checksums of a replica that is being opened, and returns their state. A replica without
// checksum files gets new checksums throughout.
func (f *Files) openSums() (SumState, error) {
	names, err := f.fs.ReadDir(f.dir)
	if err != nil {
		return SumState{}, err
	}
	hasSums := slices.ContainsFunc(names, func(name string) bool { return path.Ext(name) == sumsSuffix })
	if !hasSums && f.sb.Load().Sums != (SumState{}) {
		err = f.Update(func(sb *Superblock) { sb.Sums = SumState{} })
	}
	if err == nil && !slices.Contains(names, sumsSentinel) {
		if file, err := openSumsFile(f.fs, path.Join(f.dir, sumsSentinel), 0); err == nil { // A full disk must stay readable.
			_ = file.Close()
		}
	}
	sb := f.Superblock()
	sb.RecordBoot(f.boot)
	f.sums.from = sb.Sums.Before
	f.sums.oldest.Store(sb.Sums.Before)
	if sb.Sums.Valid {
		f.sums.next.Store(allRecomputed)
	}
	return sb.Sums, err
}

// openLayerSums opens a layer's checksum file. It replaces a lost file only if the replica has no checksums yet, because
// new checksums would vouch for damaged data.
func (f *Files) openLayerSums(layer uint32) (File, error) {
	name, size := path.Join(f.dir, sumsName(layer)), sumsSize(f.Size(), f.geometry().page())
	if f.sb.Load().Sums == (SumState{}) {
		return openSumsFile(f.fs, name, size)
	}
	file, actual, err := openSized(f.fs, name)
	if err == nil && actual < size {
		return nil, errors.Join(ErrLostSums, file.Close())
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrLostSums
	}
	return file, err
}

// ErrLostSums means that data which had checksums can no longer be verified.
var ErrLostSums = errors.New("a checksum file is missing or truncated")

// openSumsFile opens a checksum file. It creates or extends the file if necessary.
func openSumsFile(fsys FS, name string, size int64) (File, error) {
	file, err := fsys.Open(name, false)
	if errors.Is(err, fs.ErrNotExist) {
		if file, err = emptyFile(fsys, name, size); err != nil {
			return nil, err
		}
		err = fsys.SyncDir(path.Dir(name))
	} else if err != nil {
		return nil, err
	}
	if err = errors.Join(err, extend(file, size)); err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", name, err), file.Close())
	}
	return file, nil
}

func extend(file File, size int64) error {
	if actual, err := file.Size(); err != nil || actual >= size {
		return err
	}
	return file.Truncate(size)
}

// tracked runs a write of the given generation.
func (f *Files) tracked(generation uint64, write func() error) error {
	f.sums.writing.RLock()
	defer f.sums.writing.RUnlock()
	if generation < f.sums.oldest.Load() {
		if err := f.lowerOldest(generation); err != nil {
			return err
		}
	}
	return write()
}

func (f *Files) lowerOldest(generation uint64) error {
	f.sums.lowering.Lock()
	defer f.sums.lowering.Unlock()
	if generation < f.sb.Load().Sums.Before && !f.hooks.StaleSums {
		if err := f.Update(func(sb *Superblock) { sb.Sums.Before = generation }); err != nil {
			return err
		}
	}
	f.sums.oldest.Store(min(generation, f.sums.oldest.Load()))
	return nil
}

// Checkpoint makes the checksums of all completed writes durable, so that they still apply after a power failure.
// syncData must have the effect of SyncData.
func (f *Files) Checkpoint(syncData func() error) error {
	f.sums.checkpointing.Lock()
	defer f.sums.checkpointing.Unlock()
	if f.Unverified() {
		return syncData()
	}
	f.sums.writing.Lock()
	f.sums.oldest.Store(Unknown)
	f.sums.writing.Unlock()
	if err := syncData(); err != nil {
		return err
	}
	c := f.chain.Load()
	state := SumState{Valid: true, Layers: uint8(c.target)}
	for i, l := range c.layers {
		state.TableWrites += l.table.writes(false)
		if i < int(f.sb.Load().Sums.Layers) || f.hooks.ForgetSums {
			continue
		}
		if err := l.data.syncSums(); err != nil {
			return err
		}
	}
	f.sums.lowering.Lock()
	defer f.sums.lowering.Unlock()
	if state.Before = f.sums.oldest.Load(); state == f.sb.Load().Sums {
		return nil
	}
	return f.Update(func(sb *Superblock) { sb.Sums = state })
}

// Unverified reports whether some data is read without verification until Recompute has reached it.
func (f *Files) Unverified() bool { return f.sums.next.Load() != allRecomputed }

func (f *Files) unverifiedAt(off int64) bool {
	region, stamps := off/f.geometry().region, f.chain.Load().stamps
	return region >= f.sums.next.Load() && max(stamps[region].Load(), f.sb.Load().Generation) >= f.sums.from
}

// Recompute computes some of the missing checksums. Once Unverified returns false, the caller should call Checkpoint.
// Recompute must not run concurrently with itself or with anything that moves blocks.
func (f *Files) Recompute() error {
	c, g := f.chain.Load(), f.geometry()
	for budget := moveRegions * g.region; budget > 0; f.sums.next.Add(1) {
		region := f.sums.next.Load()
		if region >= int64(g.regions()) {
			f.sums.next.Store(allRecomputed)
			break
		}
		s := span{region * g.region, min((region+1)*g.region, g.size)}
		for _, l := range c.layers {
			if !l.data.isUnverified(s.from) {
				continue
			}
			read, err := l.data.recompute(s)
			if err != nil {
				return fmt.Errorf("replica %s: compute the checksums of region %d: %w", f.dir, region, err)
			}
			budget -= max(read, g.page())
		}
	}
	return nil
}
