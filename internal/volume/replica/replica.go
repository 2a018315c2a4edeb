package replica

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Replica is one replica of a volume. It is safe for concurrent use.
type Replica struct {
	// pins counts the calls of Pin that have not been released.
	pins atomic.Int32

	opts  Options
	store *Store
	files *layer.Files
	// promises decides which servers may seal the replica now.
	promises *promises

	// The maintenance mutex serializes multi-step changes to the replica's layers. Taking a
	// snapshot does not use this mutex. It must be locked before Replica.ops.
	maintenance sync.Mutex
	closed      bool // guarded by maintenance
	// ops is read-locked by each operation and write-locked by Seal, so that a new session never
	// overlaps an operation of an older session.
	ops     sync.RWMutex
	current *Session
	sealed  uint64

	// The syncing mutex serializes syncs of the replica's files. A goroutine locks the mutex before
	// it checks r.failed, and unlocks the mutex only after it has stored its sync result in
	// r.failed. The syncs field counts the syncs that have started.
	syncing sync.Mutex
	syncs   atomic.Uint64
	failure sync.Mutex // held until a failure is persisted
	failed  atomic.Bool
	// The unreadable field is set after a read error. The rest of the replica's data is unaffected.
	// The replica still needs a full resync, because an incremental resync would leave the bad
	// sectors in place.
	unreadable atomic.Bool
	// spaceBudget is the number of bytes that may be written before free space is checked again.
	spaceBudget atomic.Int64
}

// spaceCheckInterval is the maximum number of bytes written between two checks of free space.
const spaceCheckInterval = 16 << 20

// Info returns the replica's identity and state.
func (r *Replica) Info() Info {
	sb := r.files.Superblock()
	return Info{
		VolumeID: sb.VolumeID, ReplicaID: sb.ReplicaID, Size: int64(sb.Size), SealedEpoch: sb.SealedEpoch,
		Info: wire.Info{Incarnation: sb.Incarnation, Health: r.health(sb.Health)},
	}
}

// health returns the replica's health without waiting for the disk.
func (r *Replica) health(onDisk wire.Health) wire.Health {
	if r.failed.Load() {
		return wire.Failed
	}
	return onDisk
}

// awaitFailure reports whether the replica's disk has failed. Before it returns true, it waits
// until the replica has tried to record the failure on disk. The wait is needed because a failure
// that one primary sees must also be visible to the next primary (rule I8).
func (r *Replica) awaitFailure() (failed bool) {
	if !r.failed.Load() {
		return false
	}
	r.failure.Lock()
	defer r.failure.Unlock()
	return r.failed.Load()
}

// Seal starts a session for the primary of the given epoch. When it returns, the epoch is on disk,
// lower epochs are rejected permanently, and no operation of an earlier session is running or can
// start (I4). Within an epoch, the newest session wins. Seal returns a *PromisedError while the
// replica has a promise to another server (I10).
func (r *Replica) Seal(epoch uint64, serverID string) (*Session, wire.Info, error) {
	if chans.IsClosed(r.store.suspension()) {
		return nil, wire.Info{}, ErrSuspended
	}
	by := primary{epoch, serverID}
	if err := r.promises.announce(by); err != nil {
		return nil, wire.Info{}, err
	}
	defer r.store.stalls.end(r.store.stalls.begin())
	r.ops.Lock()
	defer r.ops.Unlock()
	if epoch < r.sealed && !r.opts.Hooks.AcceptOldEpoch {
		return nil, wire.Info{}, &wire.SealedError{Epoch: r.sealed}
	}
	if !r.opts.Hooks.ForgetSeal {
		err := r.files.Update(func(sb *layer.Superblock) {
			sb.SealedEpoch = max(sb.SealedEpoch, epoch)
			// Clear the clean-shutdown flag, because the new session may write.
			sb.Clean = false
		})
		if err = r.failOn(err); err != nil {
			return nil, wire.Info{}, err
		}
	}
	r.awaitFailure()
	r.sealed = max(r.sealed, epoch)
	promised, err := r.promises.admit(by)
	if err != nil {
		return nil, wire.Info{}, err
	}
	r.current = &Session{r: r, number: rand.Uint64() | 1}
	info := r.Info().Info
	info.Promised = promised
	return r.current, info, nil
}

// close waits for running operations, ends the current session, if any, and closes the files.
func (r *Replica) close() error {
	r.maintenance.Lock()
	defer r.maintenance.Unlock()
	r.ops.Lock()
	defer r.ops.Unlock()
	r.current, r.closed = nil, true
	return r.files.Close()
}

// failOn marks the replica as failed if err is not nil. It also records the failure on disk, if the
// disk still accepts writes (rule I8).
func (r *Replica) failOn(err error) error {
	if err == nil || r.opts.Hooks.IgnoreFailure {
		return nil
	}
	r.failure.Lock()
	defer r.failure.Unlock()
	if !r.failed.Swap(true) {
		r.reportDiskError(err)
		sb := r.files.Superblock()
		r.opts.Log.Error("replica disk failed; taking replica out of use", "volume", sb.VolumeID, "replica", sb.ReplicaID, "err", err)
		if uerr := r.files.Update(func(sb *layer.Superblock) { sb.Health = wire.Failed }); uerr != nil {
			r.opts.Log.Error("failed to persist replica failure", "volume", sb.VolumeID, "replica", sb.ReplicaID, "err", uerr)
		}
	}
	return fmt.Errorf("%w: %w", ErrFailed, err)
}

// reportDiskError calls Options.Failed for an error that affects the whole disk and not only this
// replica.
func (r *Replica) reportDiskError(err error) {
	if r.opts.Failed != nil && errors.Is(err, syscall.EIO) {
		r.opts.Failed()
	}
}

// Session gives a primary access to a replica until the next session starts. It is safe for
// concurrent use on ranges that do not overlap.
type Session struct {
	r *Replica
	// The number field identifies the session, so that additional connections can join the session.
	// The value is nonzero. It is random, so that it cannot be mistaken for the number of a session
	// in another process (rule I7).
	number uint64
}

// join returns the session with the given number, unless it has ended.
func (r *Replica) join(number uint64) (*Session, error) {
	r.ops.RLock()
	defer r.ops.RUnlock()
	if r.current == nil || r.current.number != number {
		return nil, wire.ErrSessionOver
	}
	return r.current, nil
}

// do runs an operation unless the session has ended or the disk has failed.
func (s *Session) do(op func(*Replica) error) error {
	defer s.r.store.stalls.end(s.r.store.stalls.begin())
	s.r.ops.RLock()
	defer s.r.ops.RUnlock()
	return s.run(op)
}

// tryDo is like Session.do, but skips the operation in the cases where Session.do would block or
// fail.
func (s *Session) tryDo(op func(*Replica) error) error {
	if !s.r.ops.TryRLock() {
		return nil
	}
	defer s.r.ops.RUnlock()
	if s.r.current != s || s.r.failed.Load() {
		return nil
	}
	return op(s.r)
}

func (s *Session) run(op func(*Replica) error) error {
	if s.r.current != s {
		return wire.ErrSessionOver
	}
	if s.r.awaitFailure() {
		return ErrFailed
	}
	return op(s.r)
}

// doExclusive is like Session.do, but no other operation runs at the same time.
func (s *Session) doExclusive(op func(*Replica) error) error {
	defer s.r.store.stalls.end(s.r.store.stalls.begin())
	s.r.ops.Lock()
	defer s.r.ops.Unlock()
	return s.run(op)
}

// Hangs returns a channel that is closed when the disk stops responding.
func (s *Session) Hangs() <-chan struct{} { return s.r.store.suspension() }

// ReadAt reads len(p) bytes at offset off.
func (s *Session) ReadAt(p []byte, off int64) error {
	return s.do(func(r *Replica) error {
		if err := r.check(off, int64(len(p))); err != nil {
			return err
		}
		if err := r.noteReadError(r.files.ReadAt(p, off)); err != nil {
			return fmt.Errorf("read %d bytes at %d: %w", len(p), off, err)
		}
		return nil
	})
}

// noteReadError marks the replica as unreadable if err is a disk error. It returns err.
func (r *Replica) noteReadError(err error) error {
	if err == nil || errors.Is(err, layer.ErrBase) || errors.Is(err, volume.ErrNoSnapshot) ||
		errors.Is(err, volume.ErrDamaged) || errors.Is(err, volume.ErrRange) {
		return err
	}
	if !r.unreadable.Swap(true) {
		r.reportDiskError(err)
		sb := r.files.Superblock()
		r.opts.Log.Error("replica disk read failed", "volume", sb.VolumeID, "replica", sb.ReplicaID, "err", err)
	}
	return err
}

// WriteAt writes p at offset off in the given generation. With fua set, the write survives a power
// loss. volume.ErrNoSpace means that the disk is full and the replica is otherwise healthy; the
// range may then be partially written.
func (s *Session) WriteAt(p []byte, off int64, generation uint64, fua bool) error {
	return s.do(func(r *Replica) error { return r.write(p, off, generation, fua) })
}

// WriteThin is like WriteAt, but stores zero pages as holes. Only primaries of earlier versions request it.
func (s *Session) WriteThin(p []byte, off int64, generation uint64) error {
	return s.do(func(r *Replica) error { return r.writeThin(p, off, generation, false) })
}

// maxInlineBytes is the largest request that TryReadAt and TryWriteAt handle. Copying this much
// memory takes no longer than waking a goroutine.
const maxInlineBytes = 64 << 10

// TryReadAt reads into p if it can do so without waiting for the disk. Otherwise done is false.
func (s *Session) TryReadAt(p []byte, off int64) (done bool, err error) {
	if len(p) > maxInlineBytes {
		return false, nil
	}
	err = s.tryDo(func(r *Replica) error {
		if err := r.check(off, int64(len(p))); err != nil {
			return err
		}
		// I/O errors are left for ReadAt to detect.
		done = r.files.ReadCached(p, off)
		return nil
	})
	return done || err != nil, err
}

// TryWriteAt writes p if that is unlikely to wait for the disk: no metadata must be persisted
// first, space is available, and no partial page must be read. Otherwise done is false.
func (s *Session) TryWriteAt(p []byte, off int64, generation uint64) (done bool, err error) {
	n := int64(len(p))
	if n == 0 || n > maxInlineBytes || (off|n)%pageSize != 0 {
		return false, nil
	}
	err = s.do(func(r *Replica) error {
		if err := r.check(off, n); err != nil {
			return err
		}
		if done = r.files.Ready(off, n, generation) && r.files.SumsCached(off, n); !done {
			return nil
		}
		return r.write(p, off, generation, false)
	})
	return done || err != nil, err
}

// pageSize is the size of a page in the kernel's page cache, or a multiple of it.
const pageSize = 4096

// Zero zeroes a range and deallocates its space.
func (s *Session) Zero(off, n int64, generation uint64, fua bool) error {
	return s.do(func(r *Replica) error {
		return r.change(off, n, generation, fua, func(generation uint64) error {
			if err := r.checkSpace(r.files.CopyUp(off, n)); err != nil {
				return err
			}
			return r.files.Zero(off, n, generation)
		})
	})
}

// Trim is the same as Zero. Replicas must stay identical, so a discarded range reads as zeros on
// all of them.
func (s *Session) Trim(off, n int64, generation uint64, fua bool) error {
	return s.Zero(off, n, generation, fua)
}

// write writes p at offset off. During a resync, zero pages are stored as holes. Otherwise the
// replica would allocate a whole region even if the source has only one page of data in it.
func (r *Replica) write(p []byte, off int64, generation uint64, fua bool) error {
	if r.files.Superblock().Health == wire.Syncing {
		return r.writeThin(p, off, generation, fua)
	}
	n := int64(len(p))
	return r.change(off, n, generation, fua, func(generation uint64) error {
		if err := r.checkSpace(n + r.files.CopyUp(off, n)); err != nil {
			return err
		}
		return r.files.Write(p, off, generation)
	})
}

func (r *Replica) writeThin(p []byte, off int64, generation uint64, fua bool) error {
	n := int64(len(p))
	return r.change(off, n, generation, fua, func(generation uint64) error {
		if err := r.checkSpace(layer.DataBytes(p, off) + r.files.CopyUp(off, n)); err != nil {
			return err
		}
		return r.files.WriteThin(p, off, generation)
	})
}

// The change method validates a range and calls op to modify the range. The op callback must stamp
// the range with the generation before it writes the data. This order is safe across a power loss.
// An unmodified region may end up marked as modified, but a modified region is always marked.
func (r *Replica) change(off, n int64, generation uint64, fua bool, op func(generation uint64) error) error {
	if err := r.check(off, n); err != nil {
		return err
	}
	if r.opts.Hooks.AckBeforeWrite {
		return nil
	}
	if r.opts.Hooks.ForgetStamp {
		generation = 0
	}
	err := op(generation)
	if err == nil && fua {
		return r.sync()
	}
	if err != nil {
		return r.classifyError(fmt.Sprintf("write %d bytes at %d", n, off), err)
	}
	return nil
}

// classifyError decides whether an error from a modifying operation marks the replica as failed.
// Four errors leave the replica's data intact and are only returned: a full disk, an unreadable
// base, a missing snapshot, and corruption that was detected before it could spread. Any other error
// marks the replica as failed.
func (r *Replica) classifyError(what string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, volume.ErrNoSpace), layer.IsFull(err):
		r.spaceBudget.Store(0)
		return fmt.Errorf("%s: %w", what, volume.ErrNoSpace)
	case errors.Is(err, layer.ErrBacklog):
		return fmt.Errorf("%s: %w: %w", what, volume.ErrNoSpace, err)
	case errors.Is(err, layer.ErrBase), errors.Is(err, volume.ErrNoSnapshot), errors.Is(err, volume.ErrDamaged):
		return fmt.Errorf("%s: %w", what, err)
	}
	return r.failOn(err)
}

// Changed reports which chunks of a range have changed. It stores one bit per chunk in the "bits"
// argument, and each chunk is "grain" bytes long. A bit is set if its chunk may have been written
// in generation "since" or later. If "since" is 0, a bit is set if its chunk may hold nonzero data.
// off and n are in bytes.
func (s *Session) Changed(since uint64, off, n, grain int64, bits []byte) error {
	return s.do(func(r *Replica) error {
		if err := r.checkBits(off, n, grain, bits); err != nil {
			return err
		}
		if since == 0 {
			return r.noteReadError(r.files.HasData(off, n, grain, bits))
		}
		r.files.Changed(since, off, n, grain, bits)
		return nil
	})
}

// Extents calls found for each hole or data extent in the range, until found returns false. Holes
// read as zeros.
func (s *Session) Extents(off, n int64, found func(n int64, hole bool) bool) error {
	return s.do(func(r *Replica) error {
		if err := r.check(off, n); err != nil {
			return err
		}
		return r.files.Extents(off, n, found)
	})
}

// Flush makes all previously acknowledged writes durable.
func (s *Session) Flush() error {
	return s.do((*Replica).sync)
}

// sync makes all acknowledged writes durable. The kernel reports a writeback error only once, so
// syncs are serialized: a concurrent sync could otherwise succeed before the error is recorded.
// Callers that arrive during a sync share the next one.
func (r *Replica) sync() error {
	if r.opts.Hooks.FlushWithoutSync {
		return nil
	}
	begun := r.syncs.Load()
	r.syncing.Lock()
	defer r.syncing.Unlock()
	if r.awaitFailure() {
		return ErrFailed
	}
	if r.syncs.Load() > begun {
		return nil
	}
	r.syncs.Add(1)
	return r.failOn(r.files.SyncData())
}

// BeginSync marks the replica as untrusted before a resync from the primary. size is the volume's
// size, or 0 to keep the current size. The replica gets a new incarnation, which invalidates
// everything that was recorded about its content under the old one.
//
// The replica is known to match the source for all writes before generation base. base is 0 if no
// such generation is known. BeginSync empties the replica, including its snapshots, and starts on
// new files if:
//
//   - base is 0;
//   - a read, write or sync has failed;
//   - the replica was last emptied after generation base; or
//   - its base image or base snapshot is unreadable.
//
// All regions of an emptied replica count as stamped with max(generation, base+1), where generation
// is that of the first copied writes. BeginSync returns ErrInUse instead of emptying a replica
// whose snapshots are read by local replicas of other volumes.
func (s *Session) BeginSync(base, generation uint64, size int64) (wire.Info, error) {
	r := s.r
	defer r.store.stalls.end(r.store.stalls.begin())
	r.store.baseMu.Lock()
	defer r.store.baseMu.Unlock()
	r.maintenance.Lock()
	defer r.maintenance.Unlock()
	r.ops.Lock()
	defer r.ops.Unlock()
	if r.current != s {
		return wire.Info{}, wire.ErrSessionOver
	}
	if err := checkSize(size); err != nil {
		return wire.Info{}, err
	}
	sb := r.files.Superblock()
	begin := func(sb *layer.Superblock) {
		sb.Incarnation++
		sb.Health = wire.Syncing
	}
	emptied := base == 0 || sb.Generation > base || r.health(sb.Health) == wire.Failed || r.unreadable.Load() || !r.files.BaseReadable()
	var err error
	if emptied {
		if err := r.store.inUse(sb.VolumeID); err != nil {
			return wire.Info{}, err
		}
		err = r.files.Reset(func(sb *layer.Superblock) {
			begin(sb)
			// Stamp the erased replica with a generation later than the one from which the resync
			// copies changes (base). This primary may fail before it records that the replica was
			// erased. The next primary would then resync from the same base generation, and must
			// still see every region as changed.
			sb.Generation = max(generation, base+1)
			sb.Size = max(sb.Size, uint64(size))
		})
	} else if err = r.files.Update(begin); err == nil {
		err = r.files.Resize(size)
	}
	if err = r.classifyError("begin resync", err); err != nil {
		return wire.Info{}, err
	}
	r.failed.Store(false)
	r.unreadable.Store(false)
	info := r.Info().Info
	info.Emptied = emptied
	return info, nil
}

// raiseMinStamp durably makes all regions count as written in the given generation or later.
func (s *Session) raiseMinStamp(generation uint64) error {
	if generation <= s.r.files.Superblock().Generation {
		return nil
	}
	return s.do(func(r *Replica) error {
		err := r.files.Update(func(sb *layer.Superblock) { sb.Generation = max(sb.Generation, generation) })
		return r.classifyError("raise the minimum stamp", err)
	})
}

// EndSync flushes the replica and durably marks it as good.
func (s *Session) EndSync() error {
	return s.do(func(r *Replica) error {
		if err := r.checkpoint(); err != nil {
			return err
		}
		return r.failOn(r.files.Update(func(sb *layer.Superblock) { sb.Health = wire.Good }))
	})
}

// Close ends the session. If clean is true, the primary has flushed the replica and has written
// nothing since. The replica then syncs and records a clean shutdown, so that it needs no resync
// after a reboot.
func (s *Session) Close(clean bool) error {
	r := s.r
	defer r.store.stalls.end(r.store.stalls.begin())
	r.ops.Lock()
	defer r.ops.Unlock()
	if r.current != s {
		return nil
	}
	r.current = nil
	if !clean || r.health(wire.Good) == wire.Failed {
		return nil
	}
	if err := r.checkpoint(); err != nil {
		return err
	}
	return r.failOn(r.files.Update(func(sb *layer.Superblock) { sb.Clean = sb.Health == wire.Good }))
}

func (r *Replica) check(off, n int64) error {
	size := r.files.Size()
	if off < 0 || n < 0 || off%volume.SectorSize != 0 || n%volume.SectorSize != 0 || off > size-n {
		return fmt.Errorf("%d bytes at offset %d, volume size %d: %w", n, off, size, volume.ErrRange)
	}
	return nil
}

// checkSize rejects invalid volume sizes. An oversized volume's per-region state would exhaust
// memory.
func checkSize(size int64) error {
	if size < 0 || size > volume.MaxSize || size%volume.SectorSize != 0 {
		return fmt.Errorf("invalid size %d: %w", size, volume.ErrRange)
	}
	return nil
}

func (r *Replica) checkBits(off, n, grain int64, bits []byte) error {
	if grain <= 0 || int64(len(bits))*8*grain < n {
		return fmt.Errorf("bitmap of %d bytes cannot cover %d bytes at %d bytes per bit: %w", len(bits), n, grain, volume.ErrRange)
	}
	return r.check(off, n)
}

// checkSpace returns volume.ErrNoSpace if writing n bytes would use the disk space that is reserved
// to stay free. The reserve exists because fsync fails on a completely full file system, and that
// would mark the replica as failed. An operation that allocates nothing is always allowed, because
// it might free space.
func (r *Replica) checkSpace(n int64) error {
	if n == 0 || r.spaceBudget.Add(-n) > 0 {
		return nil
	}
	free, err := r.files.Free()
	if err != nil {
		return err
	}
	if free < r.opts.ReserveBytes+uint64(n) {
		r.spaceBudget.Store(0)
		return volume.ErrNoSpace
	}
	r.spaceBudget.Store(int64(min(free-r.opts.ReserveBytes, spaceCheckInterval)))
	return nil
}
