package layer

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
)

// A table holds the metadata of one layer. For each region, it records the generation in which the
// region was last written (its stamp), and which of the region's blocks the layer holds. Entries
// are made durable before they take effect. As a result, a region without a stamp cannot have been
// written, and a block that is marked as held is completely durable in the layer.
//
// The exception is a provisional table page, which has been written but not synced. The blocks that
// such a page marks as held have not been synced either. The page is therefore valid only until the
// next boot. After a power failure the previous version of the page applies, and the blocks are
// read from their old locations.
//
// A table keeps only its pages' sequence numbers and hashes in memory. The Files type keeps the merged state
// of all tables.
type table struct {
	file    File
	data    File          // the layer's data file
	boot    func() uint64 // current boot number; 0 disables provisional pages
	hooks   Hooks
	regions int
	// stampsOnly is set if the layer holds every block, so that a damaged sector loses only stamps.
	stampsOnly bool

	commit sync.Mutex // serializes changes
	err    error      // sticky write or sync error; the on-disk state is unknown

	// provisional is the set of table pages that have been written but not yet synced. It is
	// guarded by the commit lock.
	provisional map[int]bool
	// unequal lists the pages whose copies load has found to differ.
	unequal []int
	// unsynced holds the other pages that the current change has written.
	unsynced map[int][]byte

	pages  sync.RWMutex // locked while a page is written; guards seqs and resizing
	seqs   []uint64     // sequence number of each page's newest valid copy
	hashes []uint64     // hash of each page's rows, which reveals a disk that returns an older version
}

// mark is a change to one region's table row.
type mark struct {
	region     int
	stamp      uint64 // the row's stamp is raised to at least this value
	set, clear uint16 // blocks to mark as held, and as no longer held
}

func regions(size uint64, regionSize uint32) int {
	return int((size + uint64(regionSize) - 1) / uint64(regionSize))
}

// newTable returns a table for a zero-filled file, or for an existing file that load will read.
func newTable(file, data File, regions int, boot func() uint64) *table {
	t := &table{file: file, data: data, boot: boot, regions: regions, provisional: map[int]bool{}}
	t.seqs, t.hashes, t.unsynced = make([]uint64, pageCount(regions)), make([]uint64, pageCount(regions)), map[int][]byte{}
	return t
}

func pageCount(regions int) int { return (regions + rowsPerPage - 1) / rowsPerPage }

// fileSize returns the size of the table file in bytes.
func (t *table) fileSize() int64 { return int64(pageCount(t.regions)) * pairSize }

// load reads the table when the replica is opened. It calls the callback for each row of each table
// page that has ever been written, and returns the number of damaged sectors.
func (t *table) load(found func(region int, r row)) (damaged int, err error) {
	t.commit.Lock()
	defer t.commit.Unlock()
	for page := 0; page < len(t.seqs); page++ {
		at, _, ok, err := t.file.NextData(int64(page) * pairSize)
		if err != nil {
			return 0, fmt.Errorf("seek to layer table page: %w", err)
		}
		if page = int(at / pairSize); !ok || page >= len(t.seqs) {
			break
		}
		rows, state, err := t.readPage(page, math.MaxUint64)
		if err != nil {
			return 0, err
		}
		damaged += state.damaged
		t.seqs[page], t.hashes[page] = state.seq, hashRows(rows)
		if state.provisional {
			t.provisional[page] = true
		} else if state.unequal {
			t.unequal = append(t.unequal, page)
		}
		t.each(page, rows, func(region int, r row) bool { found(region, r); return true })
	}
	return damaged, nil
}

// equalize rewrites the pages whose copies differ. A power failure can leave a sector's current rows in only one copy,
// and the next provisional write may overwrite that copy.
func (t *table) equalize() error {
	const pagesPerSync = 1024
	for pages := range slices.Chunk(t.unequal, pagesPerSync) {
		var marks []mark
		for _, page := range pages {
			marks = append(marks, mark{region: page * rowsPerPage})
		}
		if err := t.apply(marks); err != nil && !IsFull(err) {
			return err
		}
	}
	t.unequal = nil
	return nil
}

// rows calls the callback with each region's row, starting at the given region, until the callback
// returns false. It skips table pages that have never been written.
func (t *table) rows(first int, found func(region int, r row) bool) error {
	t.pages.RLock()
	defer t.pages.RUnlock()
	for page := first / rowsPerPage; page < len(t.seqs); page++ {
		if t.seqs[page] == 0 && t.hashes[page] == 0 {
			continue
		}
		rows, err := t.page(page)
		if err != nil || !t.each(page, rows, func(region int, r row) bool { return region < first || found(region, r) }) {
			return err
		}
	}
	return nil
}

func (t *table) each(page int, rows []row, found func(region int, r row) bool) bool {
	for i, r := range rows {
		if region := page*rowsPerPage + i; region < t.regions && !found(region, r) {
			return false
		}
	}
	return true
}

// page returns the rows of a table page. It fails unless they are the rows that were last written.
func (t *table) page(page int) ([]row, error) {
	rows, state, err := t.readPage(page, t.seqs[page])
	tolerable := t.stampsOnly && state.damaged > 0
	if err == nil && hashRows(rows) != t.hashes[page] && !tolerable {
		return nil, fmt.Errorf("layer table page %d is corrupt", page)
	}
	return rows, err
}

// readPage reads and decodes a table page, ignoring any copy whose sequence number is above upTo.
func (t *table) readPage(page int, upTo uint64) (rows []row, state pairState, err error) {
	pair := make([]byte, pairSize)
	if _, err := t.file.ReadAt(pair, int64(page)*pairSize); err != nil {
		return nil, state, fmt.Errorf("read layer table page %d: %w", page, err)
	}
	rows = make([]row, rowsPerPage)
	state = parsePair(pair, page, upTo, t.boot(), rows)
	state.unequal = !bytes.Equal(pair[:BlockSize], pair[BlockSize:])
	return rows, state, nil
}

// holdsNothing reports whether the layer holds no blocks.
func (t *table) holdsNothing() (bool, error) {
	nothing := true
	err := t.rows(0, func(_ int, r row) bool {
		nothing = r.held == 0
		return nothing
	})
	return nothing, err
}

// stamps returns a function that reads region stamps, caching one page to speed up sequential
// access. It may miss concurrent changes.
func (t *table) stamps() func(region int) (uint64, error) {
	at := -1
	var rows []row
	return func(region int) (uint64, error) {
		page := region / rowsPerPage
		if page != at {
			t.pages.RLock()
			defer t.pages.RUnlock()
			var err error
			if rows, err = t.page(page); err != nil {
				return 0, err
			}
			at = page
		}
		return rows[region%rowsPerPage].stamp, nil
	}
}

// apply durably applies marks, which are changes to the table's rows and must be sorted by region.
// If the disk is full, nothing changes. After any other error the table's state is unknown.
func (t *table) apply(marks []mark) error {
	t.commit.Lock()
	defer t.commit.Unlock()
	if t.err != nil || len(marks) == 0 {
		return t.err
	}
	// Syncing these table pages also makes any earlier unsynced entries on them durable, so first
	// sync the data that those entries refer to.
	for _, m := range marks {
		if t.provisional[m.region/rowsPerPage] {
			if t.err = t.syncContent(); t.err != nil {
				return t.err
			}
			break
		}
	}
	if err := t.write(marks, 0); err != nil {
		return err
	}
	if !t.hooks.LazyStamps {
		t.err = t.sync()
	}
	return t.err
}

// applyProvisional writes the given row changes to the table without syncing them. A later call to
// the settle method makes them durable. If a change marks a block as held by the layer, the block's
// content must already be written. Errors have the same meaning as for the apply method.
func (t *table) applyProvisional(marks []mark) error {
	t.commit.Lock()
	defer t.commit.Unlock()
	if t.err != nil {
		return t.err
	}
	return t.write(marks, t.boot())
}

// settle makes the table's provisional pages durable. A provisional page has been written but not
// yet synced. settle covers every page that is provisional at the time of the call.
func (t *table) settle() error {
	t.commit.Lock()
	defer t.commit.Unlock()
	if t.err != nil || len(t.provisional) == 0 || t.hooks.ForgetSettle {
		return t.err
	}
	t.err = permanent(t.settlePages())
	return t.err
}

func (t *table) settlePages() error {
	if err := t.syncContent(); err != nil {
		return err
	}
	for _, page := range slices.Sorted(maps.Keys(t.provisional)) {
		rows, err := t.page(page)
		if err != nil {
			return err
		}
		if err := t.writePage(page, rows, t.next(page, 0)); err != nil {
			return err
		}
	}
	return t.sync()
}

// sync makes the written pages durable, and then overwrites their older copies too. Otherwise, a write that the disk has
// lost would silently bring back the older rows.
func (t *table) sync() error {
	defer clear(t.unsynced)
	if err := syncFile(t.file, "table"); err != nil {
		return err
	}
	t.pages.Lock()
	defer t.pages.Unlock()
	for _, page := range slices.Sorted(maps.Keys(t.unsynced)) {
		if _, err := t.file.WriteAt(t.unsynced[page], copyOffset(page, t.seqs[page]+1)); err != nil && !IsFull(err) {
			return fmt.Errorf("duplicate layer table page %d: %w", page, err)
		}
	}
	return nil
}

func copyOffset(page int, seq uint64) int64 { return int64(page)*pairSize + int64(seq%2)*BlockSize }

// writes returns the sum of the pages' sequence numbers.
func (t *table) writes(withProvisional bool) (sum uint64) {
	t.commit.Lock()
	defer t.commit.Unlock()
	for page, seq := range t.seqs {
		if withProvisional || !t.provisional[page] {
			sum += seq
		}
	}
	return sum
}

func (t *table) syncContent() error {
	if t.hooks.HoldBeforeData {
		return nil
	}
	return syncFile(t.data, "held blocks")
}

// pageUndo is the content of a page before a change.
type pageUndo struct {
	page int
	rows []row
}

// write applies the row changes in marks to their table pages. If the disk is full, it rolls all of
// the changes back.
func (t *table) write(marks []mark, boot uint64) error {
	done, err := t.writePages(marks, boot)
	if err != nil && IsFull(err) {
		// The new versions of the table pages may have reached the disk. Roll them back by
		// overwriting them in place, where space is already allocated.
		for _, b := range done {
			if t.err = permanent(t.writePage(b.page, b.rows, sequence{t.seqs[b.page] + 2, boot})); t.err != nil {
				return t.err
			}
		}
		if boot == 0 {
			t.err = t.sync()
		}
		return cmp.Or(t.err, err)
	}
	t.err = err
	return err
}

// writePages applies the row changes in marks to their table pages. It returns the previous content
// of each page that was fully or partly written.
func (t *table) writePages(marks []mark, boot uint64) (done []pageUndo, err error) {
	for len(marks) > 0 {
		page := marks[0].region / rowsPerPage
		rows, err := t.page(page)
		if err != nil {
			return done, err
		}
		was := pageUndo{page, slices.Clone(rows)}
		for len(marks) > 0 && marks[0].region/rowsPerPage == page {
			r := &rows[marks[0].region%rowsPerPage]
			r.stamp = max(r.stamp, marks[0].stamp)
			r.held = r.held&^marks[0].clear | marks[0].set
			marks = marks[1:]
		}
		seq := t.seqs[page]
		err = t.writePage(page, rows, t.next(page, boot))
		if t.seqs[page] != seq {
			done = append(done, was)
		}
		if err != nil {
			return done, err
		}
	}
	return done, nil
}

// next returns the sequence number for the next write of a table page. Each page is stored as two
// copies, and the number's parity selects the copy to overwrite. next picks a number whose write
// leaves the durable copy intact.
func (t *table) next(page int, boot uint64) sequence {
	if t.provisional[page] {
		return sequence{t.seqs[page] + 2, boot}
	}
	return sequence{t.seqs[page] + 1, boot}
}

func (t *table) writePage(page int, rows []row, seq sequence) error {
	t.pages.Lock()
	defer t.pages.Unlock()
	b := make([]byte, BlockSize)
	marshalPage(b, page, seq, rows)
	n, err := t.file.WriteAt(b, copyOffset(page, seq.number))
	if n > 0 {
		t.seqs[page], t.hashes[page] = seq.number, hashRows(rows)
		if seq.boot != 0 {
			t.provisional[page] = true
		} else {
			delete(t.provisional, page)
			t.unsynced[page] = b
		}
	}
	if err != nil {
		return fmt.Errorf("write layer table page %d: %w", page, err)
	}
	return nil
}

// resize extends the table to the given number of regions.
func (t *table) resize(regions int) error {
	t.pages.Lock()
	defer t.pages.Unlock()
	pages := pageCount(regions)
	if err := t.file.Truncate(int64(pages) * pairSize); err != nil {
		return fmt.Errorf("extend layer table: %w", err)
	}
	if err := syncFile(t.file, "table"); err != nil {
		return err
	}
	t.regions = regions
	// t.seqs may already be long enough, if an earlier, larger resize failed on a full disk.
	t.seqs = append(t.seqs, make([]uint64, max(0, pages-len(t.seqs)))...)
	t.hashes = append(t.hashes, make([]uint64, len(t.seqs)-len(t.hashes))...)
	return nil
}

// syncFile syncs f. A failed sync loses data, so the error is permanent even if the cause is a full
// disk.
func syncFile(f File, what string) error {
	if err := permanent(f.Sync()); err != nil {
		return fmt.Errorf("sync %s: %w", what, err)
	}
	return nil
}

// permanent converts an error so that IsFull no longer recognizes it as a full-disk error. Callers
// then do not retry when space becomes available.
func permanent(err error) error {
	if IsFull(err) {
		return fmt.Errorf("%v", err)
	}
	return err
}
