package layer

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

const (
	superblockName = "superblock"
	// sumsSentinel is an empty file. An earlier version of Argon deletes it together with the checksum files, so if it
	// exists, a missing checksum file was lost.
	sumsSentinel = "sentinel" + sumsSuffix
	sumsSuffix   = ".xxh3"
)

func dataName(layer uint32) string  { return fmt.Sprintf("layer-%08d.data", layer) }
func sumsName(layer uint32) string  { return fmt.Sprintf("layer-%08d", layer) + sumsSuffix }
func tableName(layer uint32) string { return fmt.Sprintf("layer-%08d.table", layer) }

// Files is an open replica directory.
//
// The caller must ensure that no other method runs at the same time as Snapshot, DeleteSnapshot,
// Resize, DropLayer, DropBase, Reset or Close. There are two exceptions: a View may be used at any
// time, and Snapshot may overlap MoveDown. All other methods may be called concurrently, provided
// that the ranges passed to Write, Zero and Revert do not overlap.
type Files struct {
	fs    FS
	dir   string
	boot  string // kernel boot ID
	block File
	hooks Hooks

	mu sync.Mutex                 // serializes superblock updates
	sb atomic.Pointer[Superblock] // the pointed-to value is immutable

	// The maps lock guards the location of blocks. The chain field is replaced only while the lock
	// is held for writing. Code that looks up a block's location holds the lock for reading until
	// it has finished using the location.
	maps    sync.RWMutex
	chain   atomic.Pointer[chain]
	version uint64 // incremented when blocks move or the chain changes; guarded by maps
	moving  atomic.Pointer[moving]
	// damaged is the number of unreadable sectors in the layer tables. The lost field is set if any
	// of those sectors recorded which blocks a layer holds.
	damaged int
	lost    bool

	commit committer
	recent atomic.Pointer[recentWrites]
	// The compacting cursor tracks the progress of MoveDown, and the flattening cursor tracks the
	// progress of CopyDown.
	compacting, flattening cursor

	sums       sumTracker
	marker     *wire.Marker
	needsScrub atomic.Bool
	// OnMismatch, if not nil, is called for each page that is found to be damaged. Set it before the first read.
	OnMismatch func()

	preparing sync.Mutex
	prepared  *prepared // guarded by preparing
	views     sync.Mutex
	view      *View // the view that LastView last returned; guarded by views
}

// Hooks inject durability bugs, such as a skipped sync. They are for tests only.
type Hooks struct {
	LazyStamps     bool // do not make stamps durable before their data
	HoldBeforeData bool // mark a block as held before its content is durable
	ForgetSettle   bool // leave table pages provisional after a flush
	StampLater     bool // allow provisional stamps for in-place writes
	ForgetCopyUp   bool // mark a block as held without copying up the rest of it
	ForgetFrozen   bool // do not flush writes that preceded a snapshot
	MoveUnsynced   bool // remove a block from its layer before it is durable in the one below
	StaleSums      bool // trust the checksums of data that was written after the last checkpoint
	ForgetSums     bool // do not sync the checksums at a checkpoint
}

// SetHooks installs hooks. It is for tests only.
func (f *Files) SetHooks(h Hooks) {
	f.hooks = h
	for _, l := range f.chain.Load().layers {
		l.table.hooks = h
	}
}

// Create atomically creates a replica directory with a single empty layer, number 0.
func Create(fs FS, dir string, sb Superblock) error {
	tmp := path.Join(path.Dir(dir), ".new-"+path.Base(dir))
	if err := fs.RemoveAll(tmp); err != nil {
		return fmt.Errorf("remove leftover %s: %w", tmp, err)
	}
	sb.Layers, sb.Sums = []Entry{{}}, SumState{Valid: true, Before: Unknown}
	if err := create(fs, tmp, sb); err != nil {
		return errors.Join(err, fs.RemoveAll(tmp))
	}
	if err := fs.Rename(tmp, dir); err != nil {
		return errors.Join(fmt.Errorf("rename to %s: %w", dir, err), fs.RemoveAll(tmp))
	}
	return SyncParents(fs, dir)
}

// SyncParents makes the name of a file or directory durable. It syncs three levels of parent
// directories, which may be new as well.
func SyncParents(fs FS, dir string) error {
	for range 3 {
		dir = path.Dir(dir)
		if err := fs.SyncDir(dir); err != nil {
			return fmt.Errorf("sync %s: %w", dir, err)
		}
	}
	return nil
}

func create(fs FS, dir string, sb Superblock) error {
	if err := fs.MkdirAll(dir); err != nil {
		return fmt.Errorf("create %s: %w", dir, err)
	}
	f := &Files{fs: fs, dir: dir}
	l, err := f.emptyLayer(0, sb)
	if err != nil {
		return err
	}
	if err := l.close(); err != nil {
		return fmt.Errorf("create %s: %w", dir, err)
	}
	block, err := fs.Open(path.Join(dir, superblockName), true)
	if err != nil {
		return err
	}
	f.block = block
	f.sb.Store(&sb)
	// Write the superblock twice to allocate both of its on-disk copies, so that later updates
	// succeed on a full disk.
	err = errors.Join(f.write(sb), f.Update(func(*Superblock) {}))
	if err = errors.Join(err, block.Close()); err != nil {
		return fmt.Errorf("create %s: %w", dir, err)
	}
	return fs.SyncDir(dir)
}

// emptyLayer durably creates the files of an empty layer.
func (f *Files) emptyLayer(number uint32, sb Superblock) (*layerFiles, error) {
	g := newGeometry(sb.Size, sb.RegionSize)
	data, err := emptyFile(f.fs, path.Join(f.dir, dataName(number)), g.size)
	if err != nil {
		return nil, err
	}
	sums, err := emptyFile(f.fs, path.Join(f.dir, sumsName(number)), sumsSize(g.size, g.page()))
	if err != nil {
		return nil, errors.Join(err, data.Close())
	}
	l := f.newLayer(g, data, sums, nil)
	if l.table.file, err = emptyFile(f.fs, path.Join(f.dir, tableName(number)), l.table.fileSize()); err != nil {
		return nil, errors.Join(err, l.data.Close())
	}
	if err := f.fs.SyncDir(f.dir); err != nil {
		return nil, errors.Join(fmt.Errorf("sync %s: %w", f.dir, err), l.close())
	}
	return l, nil
}

func (f *Files) newLayer(g geometry, data, sums, table File) *layerFiles {
	l := &layerFiles{data: newCheckedFile(data, sums, g.page()), table: newTable(table, data, g.regions(), f.bootNumber)}
	l.table.hooks, l.data.marker, l.data.needsScrub = f.hooks, f.marker, &f.needsScrub
	l.data.settled = make(stripeCache, min(l.data.stripeOf(g.size)+1, maxCachedStripes))
	l.data.onMismatch = func() {
		if f.OnMismatch != nil {
			f.OnMismatch()
		}
	}
	return l
}

// emptyFile creates a zero-filled sparse file.
func emptyFile(fs FS, name string, size int64) (File, error) {
	f, err := fs.Open(name, true)
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", name, err)
	}
	if err := errors.Join(f.Truncate(0), f.Truncate(size), f.Sync()); err != nil {
		return nil, errors.Join(fmt.Errorf("create %s: %w", name, err), f.Close())
	}
	return f, nil
}

// Open opens a replica directory. It fails if a data file has been truncated. The last argument is
// a callback that opens the replica's base when the base is first read. The callback may be nil if
// the replica cannot have a base. bootID identifies the current kernel boot. Open needs the boot ID
// because unsynced data that an earlier process wrote during the same boot is still valid in the
// page cache. The caller should record bootID with Superblock.RecordBoot.
func Open(fs FS, dir, bootID string, bases func(BaseRef) (Base, error)) (*Files, error) {
	block, err := fs.Open(path.Join(dir, superblockName), false)
	if err != nil {
		return nil, fmt.Errorf("open replica: %w", err)
	}
	f := &Files{fs: fs, dir: dir, boot: bootID, block: block}
	sb, err := readSuperblock(block)
	if err == nil && (sb.RegionSize == 0 || sb.RegionSize%sectorSize != 0) {
		err = fmt.Errorf("invalid region size %d: %w", sb.RegionSize, ErrNoSuperblock)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open replica %s: %w", dir, err), block.Close())
	}
	f.sb.Store(&sb)
	f.marker = wire.NewMarker(sb.VolumeID)
	low := &lazyBase{ref: sb.Base, size: int64(sb.BaseSize), open: bases}
	if err := f.openLayers(sb, low); err != nil {
		return nil, errors.Join(fmt.Errorf("open replica %s: %w", dir, err), f.Close())
	}
	if err := errors.Join(f.removeOld(), SyncParents(fs, dir)); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// openLayers opens the layers and builds the chain from their tables.
func (f *Files) openLayers(sb Superblock, low *lazyBase) error {
	var layers []*layerFiles
	var slots []uint8
	sums, err := f.openSums()
	for i := 0; err == nil && i < len(sb.Layers); i++ {
		var l *layerFiles
		if l, err = f.openLayer(sb, sb.Layers[i]); err != nil {
			break
		}
		if !sums.Valid && i >= int(sums.Layers) {
			l.data.unverified = f.unverifiedAt
		}
		layers = append(layers, l)
		slots = append(slots, uint8(i))
	}
	based := sb.Base != BaseRef{}
	for i := range slots {
		if based {
			slots[i]++
		}
	}
	g := newGeometry(sb.Size, sb.RegionSize)
	c := newChainOf(layers, slots, low, sb, g)
	f.chain.Store(c)
	var writes uint64
	for i := 0; err == nil && i < len(layers); i++ {
		err = f.loadLayer(c, i, g)
		writes += layers[i].table.writes(true)
	}
	if err != nil || f.damaged > 0 {
		return err
	}
	if writes < sums.TableWrites {
		return f.distrustTables(c)
	}
	for i := 0; err == nil && i < len(layers); i++ {
		err = layers[i].table.equalize()
	}
	return err
}

// distrustTables deals with tables that have gone back in time.
func (f *Files) distrustTables(c *chain) error {
	f.damaged++
	if c.where != nil {
		f.lost = true
		return nil
	}
	return f.Update(func(sb *Superblock) { sb.Generation = Unknown }) // Only stamps are missing.
}

// newChainOf returns a chain whose stamps and block map are still empty.
func newChainOf(layers []*layerFiles, slots []uint8, low *lazyBase, sb Superblock, g geometry) *chain {
	if len(layers) == 0 { // no layer could be opened
		return &chain{base: low}
	}
	var where []atomic.Uint64
	if len(layers) > 1 || sb.Base != (BaseRef{}) {
		where = make([]atomic.Uint64, g.words())
	}
	return newChain(slices.Clone(sb.Layers[:len(layers)]), layers, slots, low, make([]atomic.Uint64, g.regions()), where)
}

func (f *Files) openLayer(sb Superblock, e Entry) (*layerFiles, error) {
	data, err := f.fs.Open(path.Join(f.dir, dataName(e.Number)), false)
	if err != nil {
		return nil, err
	}
	file, err := f.fs.Open(path.Join(f.dir, tableName(e.Number)), false)
	if err != nil {
		return nil, errors.Join(err, data.Close())
	}
	sums, err := f.openLayerSums(e.Number)
	if err != nil {
		return nil, errors.Join(err, data.Close(), file.Close())
	}
	l := f.newLayer(f.geometry(), data, sums, file)
	last := make([]byte, 1)
	if _, err := data.ReadAt(last, int64(sb.Size)-1); err != nil {
		return nil, errors.Join(fmt.Errorf("data file of layer %d is shorter than %d bytes: %w", e.Number, sb.Size, err), l.close())
	}
	if _, err := file.ReadAt(last, l.table.fileSize()-1); err != nil {
		return nil, errors.Join(fmt.Errorf("table of layer %d is shorter than %d bytes: %w", e.Number, l.table.fileSize(), err), l.close())
	}
	// An earlier process's writes may exist only in the page cache.
	l.dirty.Store(true)
	return l, nil
}

// loadLayer adds a layer's table to the chain. It syncs the table first, because this process
// relies on the table's entries from now on, and an earlier process may have left some of them only
// in the page cache.
func (f *Files) loadLayer(c *chain, i int, g geometry) error {
	if err := syncFile(c.layers[i].table.file, "table"); err != nil {
		return err
	}
	c.layers[i].table.stampsOnly = c.holdsAll(i)
	damaged, err := c.layers[i].table.load(func(region int, r row) {
		c.stamp(region, r.stamp)
		if c.where == nil || c.holdsAll(i) {
			return
		}
		for b := range g.perRegion() {
			if r.held&(1<<b) != 0 {
				block := int64(region)*g.perRegion() + b
				c.set(block, c.slots[i])
			}
		}
	})
	f.damaged += damaged
	f.lost = f.lost || damaged > 0 && !c.holdsAll(i)
	return err
}

// bootNumber returns the number of the current kernel boot, as counted in the superblock. It
// returns 0 until the superblock records that the replica was opened during this boot.
func (f *Files) bootNumber() uint64 {
	sb := f.sb.Load()
	if sb.BootID != f.boot {
		return 0
	}
	return uint64(sb.Boots) & maxBoot
}

// DamagedSectors returns the number of layer table sectors that were damaged when the replica was
// opened. The stamps in those sectors are lost, so the affected regions are always treated as
// changed.
func (f *Files) DamagedSectors() int { return f.damaged }

// Lost reports whether any damaged table sector recorded which blocks a layer holds. If so, the
// replica no longer has the volume's content.
func (f *Files) Lost() bool { return f.lost }

// removeOld deletes the files that belong to no current layer or snapshot.
func (f *Files) removeOld() error {
	names, err := f.fs.ReadDir(f.dir)
	if err != nil {
		return fmt.Errorf("open replica %s: %w", f.dir, err)
	}
	keep := map[string]bool{superblockName: true, sumsSentinel: true}
	for _, e := range f.sb.Load().Layers {
		keep[dataName(e.Number)], keep[tableName(e.Number)] = true, true
		keep[sumsName(e.Number)] = true
	}
	for _, n := range names {
		if !keep[n] {
			if err := f.fs.RemoveAll(path.Join(f.dir, n)); err != nil {
				return fmt.Errorf("open replica %s: %w", f.dir, err)
			}
		}
	}
	return nil
}

// ReadSuperblock reads the superblock of the replica in dir without opening or changing the replica.
func ReadSuperblock(dir string) (Superblock, error) {
	block, err := os.Open(path.Join(dir, superblockName))
	if err != nil {
		return Superblock{}, err
	}
	defer block.Close()
	return readSuperblock(block)
}

func readSuperblock(block io.ReaderAt) (Superblock, error) {
	var best Superblock
	found := false
	var formatErr error
	for i := range int64(2) {
		b := make([]byte, BlockSize)
		if _, err := block.ReadAt(b, i*BlockSize); err != nil {
			continue // the second copy does not exist before the first update
		}
		sb, err := Parse(b)
		switch {
		case errors.Is(err, ErrFormat):
			formatErr = err
		case err == nil && (!found || sb.Sequence > best.Sequence):
			best, found = sb, true
		}
	}
	if formatErr != nil {
		return best, formatErr
	}
	if !found {
		return best, ErrNoSuperblock
	}
	return best, nil
}

// Superblock returns the current on-disk superblock.
func (f *Files) Superblock() Superblock { return *f.sb.Load() }

// Size returns the volume's size in bytes.
func (f *Files) Size() int64 { return int64(f.sb.Load().Size) }

func (f *Files) geometry() geometry {
	sb := f.sb.Load()
	return newGeometry(sb.Size, sb.RegionSize)
}

// Update durably changes the superblock. After an error, a later Open may find either the old or
// the new state.
func (f *Files) Update(change func(*Superblock)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	sb := *f.sb.Load()
	sb.Layers = slices.Clone(sb.Layers)
	change(&sb)
	sb.Sums = sb.Sums.after(f.sb.Load().Layers, sb.Layers)
	sb.Sequence++
	if err := f.write(sb); err != nil {
		return fmt.Errorf("replica %s: write superblock: %w", f.dir, err)
	}
	f.sb.Store(&sb)
	return nil
}

// write overwrites one superblock copy at a time, so that one is always intact. The second write need not be durable.
// Without it, damage to the first copy would silently bring back the previous state.
func (f *Files) write(sb Superblock) error {
	b, err := sb.Marshal()
	if err != nil {
		return err
	}
	if _, err := f.block.WriteAt(b, int64(sb.Sequence%2)*BlockSize); err != nil {
		return err
	}
	if err := f.block.Sync(); err != nil {
		return err
	}
	if _, err = f.block.WriteAt(b, int64(1-sb.Sequence%2)*BlockSize); IsFull(err) {
		return nil // The update has taken effect. On a copy-on-write file system, even this write needs space.
	}
	return err
}

// replace installs a new chain.
func (f *Files) replace(c *chain) {
	f.maps.Lock()
	defer f.maps.Unlock()
	f.version++
	f.chain.Store(c)
}

// Reset replaces all layers and the base with a new, empty layer. In the same superblock update, it
// lets the callback modify the superblock. Reset does not reuse the old files, because their
// on-disk state is unknown after a failed fsync.
func (f *Files) Reset(change func(*Superblock)) error {
	f.unprepare()
	next := f.Superblock()
	change(&next)
	number := f.nextNumber()
	l, err := f.emptyLayer(number, next)
	if err != nil {
		return fmt.Errorf("replica %s: create new layer: %w", f.dir, err)
	}
	entries := []Entry{{Number: number}}
	err = f.Update(func(sb *Superblock) {
		change(sb)
		sb.Layers, sb.Base, sb.BaseSize = entries, BaseRef{}, 0
		sb.Sums = SumState{Valid: true, Before: Unknown}
	})
	if err != nil {
		return errors.Join(fmt.Errorf("replica %s: create new layer: %w", f.dir, err), l.close())
	}
	old := f.chain.Load()
	g := newGeometry(next.Size, next.RegionSize)
	l.table.stampsOnly = true
	f.sums.oldest.Store(Unknown)
	f.sums.next.Store(allRecomputed)
	f.replace(newChain(entries, []*layerFiles{l}, []uint8{0}, &lazyBase{}, make([]atomic.Uint64, g.regions()), nil))
	for _, l := range old.layers {
		_ = l.close() // no longer in use
	}
	f.damaged, f.lost, f.compacting, f.flattening = 0, false, cursor{}, cursor{}
	return errors.Join(old.base.close(), f.removeOld())
}

// nextNumber returns an unused layer number.
func (f *Files) nextNumber() uint32 {
	var highest uint32
	for _, e := range f.sb.Load().Layers {
		highest = max(highest, e.Number)
	}
	return highest + 1
}

// Changed divides the range into chunks of grain bytes, and sets a bit in the bitmap for each chunk
// that was written in the given generation or a later one. off and n are in bytes. The first chunk
// is the lowest bit of the first byte.
func (f *Files) Changed(since uint64, off, n, grain int64, bits []byte) {
	stamps := f.chain.Load().stamps
	changed(f.geometry(), f.sb.Load().Generation, since, off, n, grain, bits, func(r int) uint64 { return stamps[r].Load() })
}

func changed(g geometry, generation, since uint64, off, n, grain int64, bits []byte, stamp func(region int) uint64) {
	for i := int64(0); i*grain < n; i++ {
		from, to := off+i*grain, min(off+(i+1)*grain, off+n, g.size)
		if from >= to {
			return
		}
		for r := from / g.region; r*g.region < to; r++ {
			if max(stamp(int(r)), generation) >= since {
				bits[i/8] |= 1 << (i % 8)
			}
		}
	}
}

// SyncData makes all writes durable.
func (f *Files) SyncData() error {
	c := f.chain.Load()
	for i, l := range c.layers {
		frozen := i < c.target
		if frozen && (!l.dirty.Load() || f.hooks.ForgetFrozen) {
			continue
		}
		if err := l.data.data.Sync(); err != nil {
			return err
		}
		// The settle method syncs the data file again, and meanwhile pauses the copying of blocks
		// into this layer. That pause is short, because the Sync call above has left little to
		// write.
		if err := l.table.settle(); err != nil {
			return err
		}
		if frozen { // a frozen layer gets no more writes
			l.dirty.Store(false)
		}
	}
	return nil
}

// Free returns the file system's free space in bytes.
func (f *Files) Free() (uint64, error) { return f.fs.Free(f.dir) }

// Close closes the files without writing anything.
func (f *Files) Close() error {
	f.unprepare()
	err := f.block.Close()
	for _, l := range f.chain.Load().layers {
		err = errors.Join(err, l.close())
	}
	return errors.Join(err, f.chain.Load().base.close())
}
