package layer_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
)

var errStopped = errors.New("simulated process crash")

// crashFS is a file system that simulates a process crash at a given call. If that call is a write,
// half of it is applied. All later calls fail.
type crashFS struct {
	layer.FS
	left    int // number of calls left before the crash; negative disables the crash
	stopped bool
}

func (s *crashFS) pass() error {
	s.stopped = s.stopped || s.left == 0
	if s.stopped {
		return errStopped
	}
	s.left--
	return nil
}

func (s *crashFS) Open(name string, create bool) (layer.File, error) {
	if create {
		if err := s.pass(); err != nil {
			return nil, err
		}
	}
	f, err := s.FS.Open(name, create)
	if err != nil {
		return nil, err
	}
	return crashFile{f, s}, nil
}

func (s *crashFS) RemoveAll(name string) error {
	if err := s.pass(); err != nil {
		return err
	}
	return s.FS.RemoveAll(name)
}

func (s *crashFS) SyncDir(dir string) error {
	if err := s.pass(); err != nil {
		return err
	}
	return s.FS.SyncDir(dir)
}

type crashFile struct {
	layer.File
	s *crashFS
}

func (f crashFile) WriteAt(p []byte, off int64) (int, error) {
	before := f.s.stopped
	if err := f.s.pass(); err != nil {
		half := len(p) / 2 / volume.SectorSize * volume.SectorSize
		if before || half == 0 {
			return 0, err
		}
		n, werr := f.File.WriteAt(p[:half], off)
		return n, errors.Join(err, werr)
	}
	return f.File.WriteAt(p, off)
}

func (f crashFile) Truncate(size int64) error {
	if err := f.s.pass(); err != nil {
		return err
	}
	return f.File.Truncate(size)
}

func (f crashFile) Sync() error {
	if err := f.s.pass(); err != nil {
		return err
	}
	return f.File.Sync()
}

func (f crashFile) Punch(off, n int64) error {
	if err := f.s.pass(); err != nil {
		return err
	}
	return f.File.Punch(off, n)
}

func (f crashFile) Share(from layer.File, off, n int64) bool {
	if other, ok := from.(crashFile); ok {
		from = other.File
	}
	return f.s.pass() == nil && f.File.Share(from, off, n)
}

// populatedModel returns a volume with two snapshots, a layer to compact, and both flushed and
// unflushed data.
func populatedModel(seed uint64, base int, reflinks bool) (*model, *crashFS, error) {
	fs := simfs.New(rand.New(rand.NewPCG(seed, 7)))
	fs.Reflinks = reflinks
	m, err := newModel(fs, base, layer.Hooks{})
	if err != nil {
		return nil, nil, err
	}
	s := &crashFS{FS: fs, left: -1}
	m.open = func() layer.FS { return s }
	err = errors.Join(
		m.reopen(),
		m.change(0, 40, false), m.change(100, 9, false), m.flush(), m.snapshot(),
		m.change(3, 30, false), m.change(50, 2, true), m.flush(), m.snapshot(),
		m.change(10, 60, false), m.change(33, 20, true), m.flush(), m.snapshot(),
		m.change(20, 7, false), m.flush(), m.change(64, 3, false), m.forget(2),
	)
	return m, s, err
}

// crashCase is an operation together with its permitted outcomes.
type crashCase struct {
	do func(*model) error
	// The "appears" field is a snapshot that the operation creates, and "vanishes" is one that it
	// deletes. After a crash, each may or may not exist.
	appears, vanishes uint32
	// emptied is true if the operation is allowed to erase all of the volume's content.
	emptied bool
}

func crashCases() map[string]crashCase {
	untilDone := func(step func() error, more func() bool) error {
		for more() {
			if err := step(); err != nil {
				return err
			}
		}
		return nil
	}
	compact := func(m *model) error { return untilDone(m.compact, m.files.Compactable) }
	return map[string]crashCase{
		"write partial blocks": {do: func(m *model) error { return m.change(1, 6, false) }},
		"write whole blocks":   {do: func(m *model) error { return m.change(32, 64, false) }},
		"zero":                 {do: func(m *model) error { return m.change(5, 70, true) }},
		"flush":                {do: func(m *model) error { return m.files.SyncData() }},
		"snapshot":             {do: func(m *model) error { return m.snapshot() }, appears: 4},
		"snapshot, prepared":   {do: func(m *model) error { return errors.Join(m.files.Prepare(), m.snapshot()) }, appears: 4},
		"snapshot retaken":     {do: func(m *model) error { return m.files.Snapshot(1, m.generation) }, appears: 1, vanishes: 1},
		"forget":               {do: func(m *model) error { return m.files.DeleteSnapshot(3) }, vanishes: 3},
		"compact":              {do: compact},
		"compact the writable group": {do: func(m *model) error {
			if err := m.files.DeleteSnapshot(3); err != nil {
				return err
			}
			return compact(m)
		}, vanishes: 3},
		"flatten": {do: func(m *model) error { return untilDone(m.flatten, m.files.Based) }},
		"resize":  {do: func(m *model) error { return m.files.Resize(modelSize + 50*volume.SectorSize) }},
		"revert":  {do: func(m *model) error { return m.revert(1, 0, 90) }},
		"reset": {do: func(m *model) error {
			return m.files.Reset(func(sb *layer.Superblock) { sb.Generation = 99 })
		}, emptied: true},
	}
}

// TestEveryCrashPoint crashes each operation at each file system call, with and without power loss.
// Afterwards every sector must have its old or new content, flushed data and snapshots must be
// intact, and the volume must remain usable.
func TestEveryCrashPoint(t *testing.T) {
	for name, e := range crashCases() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			points := 0
			for stopped := true; stopped; points++ {
				stopped = false
				for _, base := range []int{0, 3 * modelRegion} {
					for _, power := range []bool{false, true} {
						hit, err := crashAt(e, points, uint64(points), base, power)
						if err != nil {
							t.Fatalf("crash at call %d, base size %d, power loss %v: %v", points, base, power, err)
						}
						stopped = stopped || hit
					}
				}
			}
			t.Logf("%d calls", points-1)
		})
	}
}

func crashAt(e crashCase, point int, seed uint64, base int, power bool) (stopped bool, err error) {
	m, s, err := populatedModel(seed, base, seed%3 == 0)
	if err != nil {
		return false, err
	}
	if !power { // data passed to the kernel survives
		m.settled()
	}
	before := m.volume.clone()
	s.left = point
	err = e.do(m)
	stopped = s.stopped
	s.left, s.stopped = -1, false
	if err != nil && !stopped {
		return false, err
	}
	if power {
		m.fs.Crash()
	}
	if err := m.reopen(); err != nil {
		return stopped, err
	}
	if err := m.resume(e, before); err != nil {
		return stopped, err
	}
	return stopped, m.exercise()
}

func (m *model) settled() {
	m.volume.flush()
	for _, s := range m.snapshots {
		s.flush()
	}
}

// resume checks that the volume's state after a crash is one of the permitted outcomes. It then
// updates the test's reference model to match that state.
func (m *model) resume(e crashCase, before content) error {
	if e.emptied && m.files.Superblock().Generation == 99 {
		size := m.sectors()
		m.volume, m.snapshots = newContent(size), map[uint32]*snapshot{}
		return m.check()
	}
	there := map[uint32]bool{}
	for _, entry := range m.files.Snapshots() {
		id := entry.Snapshot
		there[id] = true
		if id == e.appears && (m.snapshots[id] == nil || entry.Generation == m.generation) {
			m.snapshots[id] = &snapshot{before.clone(), entry.Generation}
		}
		if m.snapshots[id] == nil {
			return fmt.Errorf("unexpected snapshot %d", id)
		}
		read, err := m.readSnapshot(id)
		if err == nil {
			err = m.snapshots[id].adopt(read)
		}
		if err != nil {
			return fmt.Errorf("snapshot %d: %w", id, err)
		}
	}
	for id := range m.snapshots {
		if !there[id] && id != e.vanishes && id != e.appears {
			return fmt.Errorf("snapshot %d is missing", id)
		}
		if !there[id] {
			delete(m.snapshots, id)
		}
	}
	if more := int(m.files.Size())/volume.SectorSize - m.sectors(); more > 0 {
		m.volume.grow(more)
	}
	read := make([]byte, m.sectors()*volume.SectorSize)
	if err := m.files.ReadAt(read, 0); err != nil {
		return err
	}
	if err := m.volume.adopt(read); err != nil {
		return err
	}
	return m.check()
}

// exercise runs every kind of operation on the recovered volume.
func (m *model) exercise() error {
	m.nextID = 10
	m.generation++
	for _, do := range []func() error{
		func() error { return m.change(2, 50, false) }, m.snapshot, m.check,
		func() error { return m.change(30, 9, false) }, m.compact, m.check, m.flatten, m.check,
		m.compact, m.compact, m.flatten, m.flush, m.powerCut, m.check,
	} {
		if err := do(); err != nil {
			return fmt.Errorf("after recovery: %w", err)
		}
	}
	return nil
}
