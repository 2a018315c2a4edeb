package replica

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Sentinel errors for use with errors.Is.
var (
	ErrNotFound = errors.New("no such replica on this server")
	// ErrFailed means that a write or an fsync failed. The replica is not trusted until it has been
	// resynced (I8).
	ErrFailed = errors.New("the replica's disk failed")
	// ErrSuspended means that the disk is currently unresponsive.
	ErrSuspended = errors.New("the disk is not responding")
	// ErrForeign means that the directory belongs to another cluster.
	ErrForeign = errors.New("belongs to another cluster")
)

// Options configures a Store.
type Options struct {
	FS layer.FS
	// Dir is the directory that holds the replicas, as DIR/<volume id>/<replica id>. The Other
	// field, if not empty, names a subdirectory of Dir that does not belong to the store.
	Dir, Other string
	ClusterID  string
	// BootID identifies the current boot of the kernel. As long as the ID is unchanged, no write
	// that was handed to the kernel has been lost, even if this process crashed.
	BootID string
	// ReserveBytes is the amount of disk space to leave free.
	ReserveBytes uint64
	// RegionSize is the region size of new replicas in bytes. Zero means layer.RegionSize.
	RegionSize uint32
	// Images returns the path of a base image's file.
	Images func(id string) (path string)
	Log    *slog.Logger
	// InitialIncarnation returns the first incarnation of a new replica. The value must be unique.
	// Otherwise, a replica on a reinserted old disk could be mistaken for the replica that replaced
	// it. If the function is nil, all replicas start at incarnation 1 and cannot be told apart.
	InitialIncarnation func() uint64
	// Failed is called when the disk returns an I/O error. It may be nil.
	Failed func()
	// OnMismatch is called for each page of a replica that is found to be damaged, and OnImageMismatch for each such page
	// of an image. They may be nil, and must not block.
	OnMismatch      func()
	OnImageMismatch func(id string)
	// Promises enables promises. If it is nil, Replica.Promise fails.
	Promises *PromiseOptions
	// Hooks disables invariants. It is for tests only.
	Hooks Hooks
}

// Hooks disables invariants so that tests can verify that the checker detects the violation. All
// fields are false outside of tests.
type Hooks struct {
	ForgetSeal       bool // I4: the sealed epoch is not persisted
	AcceptOldEpoch   bool // I4: a lower epoch is accepted
	IgnorePromise    bool // I10: another server's seal is accepted during a promise
	ForgetPromise    bool // I10: a promise does not survive a restart
	KeepIncarnation  bool // I7: a power loss goes undetected
	IgnoreFailure    bool // I8: continue after a failed write or fsync
	FlushWithoutSync bool // I1: a flush is acknowledged without fdatasync
	AckBeforeWrite   bool // I1: a write is acknowledged but never executed
	ForgetStamp      bool // a write does not stamp its region with the generation
	LazyStamp        bool // a generation stamp is not made durable before the data is written
	HoldBeforeData   bool // a block is marked present before its content is durable
	ForgetCopyUp     bool // a block is marked present without copying up the rest of its content
	ForgetFrozen     bool // a flush after a snapshot skips the writes made before the snapshot
	ForgetSettle     bool // a flush leaves table pages provisional
	StampLater       bool // a stamp may be provisional where blocks are written in place
	MoveUnsynced     bool // a block is removed from its layer before it is durable in the layer below
	StaleSums        bool // checksums are trusted after a power failure although their region was written since
	ForgetSums       bool // a checkpoint does not sync the checksums
}

func (h Hooks) layers() layer.Hooks {
	return layer.Hooks{
		LazyStamps: h.LazyStamp, HoldBeforeData: h.HoldBeforeData, ForgetCopyUp: h.ForgetCopyUp,
		ForgetFrozen: h.ForgetFrozen, MoveUnsynced: h.MoveUnsynced, StaleSums: h.StaleSums,
		ForgetSettle: h.ForgetSettle, StampLater: h.StampLater, ForgetSums: h.ForgetSums,
	}
}

// Info describes a replica's identity and state.
type Info struct {
	VolumeID    string
	ReplicaID   uint32
	Size        int64
	SealedEpoch uint64
	wire.Info
}

// Store manages all replicas on one disk. It is safe for concurrent use.
type Store struct {
	opts   Options
	stalls stallTracker

	// baseMu is held while creating a replica that reads another replica's snapshot, and while
	// deleting snapshots. It is acquired before any replica's locks.
	baseMu sync.Mutex

	mu       sync.Mutex
	replicas map[key]*Replica
	// unreadable holds the replicas that Open has skipped.
	unreadable map[key]bool
	// suspended is closed while the disk is unresponsive, which ends all connections.
	suspended chan struct{}
}

type key struct {
	volumeID string
	id       uint32
}

// Open opens the replicas in the directory. A replica that cannot be read is logged, left on disk,
// and treated as missing.
func Open(opts Options) (*Store, error) {
	s := &Store{opts: opts, replicas: map[key]*Replica{}, unreadable: map[key]bool{}, suspended: make(chan struct{})}
	if err := opts.FS.MkdirAll(opts.Dir); err != nil {
		return nil, fmt.Errorf("open replica store: %w", err)
	}
	volumes, err := opts.FS.ReadDir(opts.Dir)
	if err != nil {
		return nil, fmt.Errorf("open replica store: %w", err)
	}
	for _, v := range volumes {
		if v == opts.Other {
			continue
		}
		names, err := opts.FS.ReadDir(path.Join(opts.Dir, v))
		if err != nil {
			return nil, fmt.Errorf("open replica store: %w", err)
		}
		for _, n := range names {
			if err := s.adopt(v, n); err != nil {
				return nil, errors.Join(err, s.Close())
			}
		}
	}
	return s, nil
}

// adopt opens one entry of a volume's directory.
func (s *Store) adopt(volumeID, name string) error {
	dir := path.Join(s.opts.Dir, volumeID, name)
	if strings.HasPrefix(name, ".") { // partially created or partially deleted
		if err := s.opts.FS.RemoveAll(dir); err != nil {
			return fmt.Errorf("remove incomplete replica: %w", err)
		}
		return nil
	}
	id, err := strconv.ParseUint(name, 10, 32)
	if err != nil {
		s.opts.Log.Warn("ignoring path that is not a replica", "path", dir)
		return nil
	}
	r, err := s.open(dir)
	switch {
	case errors.Is(err, ErrForeign), errors.Is(err, layer.ErrFormat):
		return err
	case err != nil:
		s.opts.Log.Error("failed to open replica; treating it as lost", "volume", volumeID, "replica", id, "err", err)
		s.unreadable[key{volumeID, uint32(id)}] = true
		return nil
	}
	s.replicas[key{volumeID, uint32(id)}] = r
	return nil
}

func (s *Store) open(dir string) (*Replica, error) {
	f, err := layer.Open(s.opts.FS, dir, s.opts.BootID, s.base)
	if err != nil {
		return nil, err
	}
	sb := f.Superblock()
	if sb.ClusterID != s.opts.ClusterID {
		return nil, errors.Join(fmt.Errorf("replica %s %w (%s)", dir, ErrForeign, sb.ClusterID), f.Close())
	}
	// I7: start a new incarnation if acknowledged writes may have been lost.
	err = f.Update(func(sb *layer.Superblock) {
		if same := sb.RecordBoot(s.opts.BootID); !same && !sb.Clean && !s.opts.Hooks.KeepIncarnation {
			sb.Incarnation++
		}
	})
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	f.OnMismatch = s.opts.OnMismatch
	f.SetHooks(s.opts.Hooks.layers())
	r := &Replica{opts: s.opts, store: s, files: f, sealed: sb.SealedEpoch, promises: loadPromises(s.opts, sb)}
	r.failed.Store(sb.Health == wire.Failed && !s.opts.Hooks.IgnoreFailure)
	if n := f.DamagedSectors(); n > 0 {
		s.opts.Log.Warn("replica table sectors are corrupt; treating their regions as changed",
			"volume", sb.VolumeID, "replica", sb.ReplicaID, "sectors", n)
	}
	if f.Lost() {
		_ = r.failOn(fmt.Errorf("the replica's tables that map blocks to snapshot layers are corrupt: %w", volume.ErrDamaged))
	}
	return r, nil
}

// CreateSpec describes a new replica.
type CreateSpec struct {
	VolumeID  string
	ReplicaID uint32
	Size      int64
	// Disk is the name of the disk on which Disks.Create creates the replica.
	Disk string
	// Base is the replica's initial content. The zero value means all zeros.
	Base layer.BaseRef
	// Behind means that the new replica shares no data with the volume's existing replicas and
	// needs a full resync. That is the case if the volume has been attached before.
	Behind bool
}

// Create creates a replica atomically. An existing replica is left unchanged. The files of a
// replica that could not be opened are deleted first.
//
// Create must not be called concurrently for the same replica.
func (s *Store) Create(spec CreateSpec) (Info, error) {
	s.baseMu.Lock()
	defer s.baseMu.Unlock()
	if r, err := s.Get(spec.VolumeID, spec.ReplicaID); err == nil {
		return r.Info(), nil
	}
	r, err := s.create(spec)
	if err != nil {
		return Info{}, fmt.Errorf("create replica %d of volume %s: %w", spec.ReplicaID, spec.VolumeID, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replicas[key{spec.VolumeID, spec.ReplicaID}] = r
	return r.Info(), nil
}

func (s *Store) create(spec CreateSpec) (*Replica, error) {
	dir := s.dirOf(spec.VolumeID, spec.ReplicaID)
	if err := s.opts.FS.MkdirAll(path.Dir(dir)); err != nil {
		return nil, err
	}
	sb := layer.Superblock{
		Sequence: 1, ClusterID: s.opts.ClusterID, VolumeID: spec.VolumeID, ReplicaID: spec.ReplicaID,
		RegionSize: cmp.Or(s.opts.RegionSize, layer.RegionSize), Size: uint64(spec.Size),
		Incarnation: s.initialIncarnation(), Generation: 1,
		Health: wire.Good, Clean: true, BootID: s.opts.BootID,
	}
	switch {
	case spec.Behind: // The replica is emptied before its resync.
		sb.Generation = layer.Unknown
	case spec.Base != layer.BaseRef{}:
		sb.Base, sb.BaseSize = spec.Base, uint64(spec.Size)
		// Start at generation 0, which precedes all writes. Regions that are never written then
		// count as older than every change, so a resync need not copy them to a replica that is
		// created later.
		sb.Generation = 0
		base, err := s.base(spec.Base)
		if err = errors.Join(err, closeBase(base)); err != nil {
			return nil, err
		}
	}
	// A replica that could not be opened may still occupy the directory. It counts as lost.
	if err := s.discard(spec.VolumeID, spec.ReplicaID); err != nil {
		return nil, err
	}
	if err := layer.Create(s.opts.FS, dir, sb); err != nil {
		return nil, err
	}
	return s.open(dir)
}

func (s *Store) initialIncarnation() uint64 {
	if s.opts.InitialIncarnation == nil {
		return 1
	}
	return s.opts.InitialIncarnation()
}

// Suspend is called when the disk hangs. It ends the sessions of remote primaries and rejects new
// sessions, so that primaries stop waiting for this disk and continue with their other replicas.
// Running operations finish when the disk recovers.
func (s *Store) Suspend() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !chans.IsClosed(s.suspended) {
		close(s.suspended)
	}
}

// Resume undoes Suspend.
func (s *Store) Resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if chans.IsClosed(s.suspended) {
		s.suspended = make(chan struct{})
	}
}

// suspension returns a channel that Suspend closes.
func (s *Store) suspension() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.suspended
}

// Get returns a replica, or ErrNotFound.
func (s *Store) Get(volumeID string, replicaID uint32) (*Replica, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.replicas[key{volumeID, replicaID}]
	if r == nil {
		return nil, fmt.Errorf("replica %d of volume %s: %w", replicaID, volumeID, ErrNotFound)
	}
	return r, nil
}

// all returns the store's replicas. Callers use them without the lock, so that a hung disk does not block lookups.
func (s *Store) all() []*Replica {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.replicas))
}

// List returns the Info of every replica in the store.
func (s *Store) List() []Info {
	var infos []Info
	for _, r := range s.all() {
		infos = append(infos, r.Info())
	}
	return infos
}

// Remove deletes a replica and ends its session. It returns nil if the replica does not exist, and
// ErrInUse while local replicas of other volumes read its snapshots.
func (s *Store) Remove(volumeID string, replicaID uint32) error {
	s.baseMu.Lock()
	defer s.baseMu.Unlock()
	if err := s.inUse(volumeID); err != nil {
		return err
	}
	k := key{volumeID, replicaID}
	s.mu.Lock()
	r := s.replicas[k]
	delete(s.replicas, k)
	s.mu.Unlock()
	if r != nil {
		if err := errors.Join(r.close(), r.promises.remove()); err != nil {
			s.opts.Log.Warn("failed to close deleted replica", "volume", volumeID, "replica", replicaID, "err", err)
		}
	}
	if err := s.discard(volumeID, replicaID); err != nil {
		return fmt.Errorf("delete replica %d of volume %s: %w", replicaID, volumeID, err)
	}
	parent := path.Join(s.opts.Dir, volumeID)
	// The caller drops the replica's record next. Nothing would delete a replica that a power cut brought back (D3).
	if err := s.opts.FS.SyncDir(parent); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("sync %s: %w", parent, err)
	}
	// Remove the volume's directory with its last replica.
	if names, err := s.opts.FS.ReadDir(parent); err == nil && len(names) == 0 {
		return s.opts.FS.RemoveAll(parent)
	}
	return nil
}

// discard deletes a replica's files, if any. It renames the directory first, so a partially deleted
// replica is never found under its name.
func (s *Store) discard(volumeID string, replicaID uint32) error {
	s.mu.Lock()
	delete(s.unreadable, key{volumeID, replicaID})
	s.mu.Unlock()
	dir := s.dirOf(volumeID, replicaID)
	gone := path.Join(path.Dir(dir), ".old-"+path.Base(dir))
	// Leftovers of an earlier attempt would make the rename fail.
	if err := s.opts.FS.RemoveAll(gone); err != nil {
		return err
	}
	err := s.opts.FS.Rename(dir, gone)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, s.opts.FS.RemoveAll(gone))
}

func (s *Store) dirOf(volumeID string, replicaID uint32) string {
	return path.Join(s.opts.Dir, volumeID, strconv.FormatUint(uint64(replicaID), 10))
}

// Close ends all sessions and closes the files. Unflushed writes remain in the kernel's page cache.
func (s *Store) Close() error {
	s.mu.Lock()
	list := s.replicas
	s.replicas = map[key]*Replica{}
	s.mu.Unlock()
	var errs []error
	for _, r := range list {
		errs = append(errs, r.close())
	}
	return errors.Join(errs...)
}
