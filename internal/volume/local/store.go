// Package local is the store whose volumes lie in one file on one server each: for
// scratch disks, and for data that replicates itself. See volume.Store.
//
// What lives here: making, deleting and attaching such files. What must not: copies,
// snapshots, and whatever else a mirror is for (mirror/).
//
// A volume's file is DIR/<volume id>.<replica id>, sparse and of the volume's size: what
// is in it is the content. It can be attached on its server only, which is why nobody
// has to be fenced but earlier attachments of the same process.
package local

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// Catalog is where the volumes' records are; see mirror.Catalog.
type Catalog interface {
	UpdateVolume(ctx context.Context, id string, change func(*argonv1.Volume) error) (*argonv1.Volume, error)
}

// View is what is known of the records without asking; it may be behind.
type View interface {
	// Volume is nil when it is not known.
	Volume(id string) *argonv1.Volume
	// VolumeChanged is closed when the volume changes next, at the latest.
	VolumeChanged(id string) <-chan struct{}
}

// Options are what a Store needs.
type Options struct {
	ServerID string
	FS       layer.FS
	Dir      string
	// RunDir is gone after a boot, as all guests are. It keeps whose disk failed.
	RunDir string
	// ReserveBytes of the disk are left free.
	ReserveBytes uint64
	Catalog      Catalog
	View         View
	// Note is called for what an operator should know of a volume. May be nil.
	Note func(volumeID string, n volume.Note)
	Log  *slog.Logger
}

// Store is the local volumes of one server.
type Store struct {
	opts Options

	mu    sync.Mutex
	files map[string][]uint32 // by volume
	// last is the newest attachment of each volume: the next one begins once nothing
	// of it is under way.
	last map[string]*attachment
}

var _ volume.Store = (*Store)(nil)

// errNotHere: there is no such file.
var errNotHere = errors.New("no such replica on this server")

// Open finds the files in the directory. That is made with the first one: a disk that is
// not mounted gets nothing.
func Open(opts Options) (*Store, error) {
	s := &Store{opts: opts, files: map[string][]uint32{}, last: map[string]*attachment{}}
	names, err := opts.FS.ReadDir(opts.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("local volumes: %w", err)
	}
	for _, name := range names {
		volumeID, number, _ := strings.Cut(name, ".")
		id, err := strconv.ParseUint(number, 10, 32)
		switch {
		case volumeID == "": // never finished
			if err := opts.FS.RemoveAll(path.Join(opts.Dir, name)); err != nil {
				return nil, fmt.Errorf("local volumes: %w", err)
			}
		case err != nil:
			opts.Log.Warn("not a volume; left alone", "path", path.Join(opts.Dir, name))
		default:
			s.files[volumeID] = append(s.files[volumeID], uint32(id))
		}
	}
	return s, nil
}

func (s *Store) file(volumeID string, id uint32) string {
	return path.Join(s.opts.Dir, fmt.Sprintf("%s.%d", volumeID, id))
}

// Name implements volume.NamedStore.
func (s *Store) Name() argonv1.VolumeStore { return argonv1.VolumeStore_VOLUME_STORE_LOCAL }

// List implements volume.Store.
func (s *Store) List() map[string][]uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := map[string][]uint32{}
	for id, replicas := range s.files {
		list[id] = slices.Clone(replicas)
	}
	return list
}

func (s *Store) has(volumeID string, id uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.files[volumeID], id)
}

// Create implements volume.Store. A volume that was attached has no second replica that
// could be copied to this one.
func (s *Store) Create(spec volume.ReplicaSpec) (volume.Made, error) {
	made := volume.Made{Incarnation: 1}
	if s.has(spec.VolumeID, spec.ReplicaID) {
		return made, nil
	}
	if spec.Base != nil || spec.Behind {
		return made, errors.New("a local volume begins empty, and is never copied to")
	}
	if err := s.create(spec); err != nil {
		return made, fmt.Errorf("make the file of local volume %s: %w", spec.VolumeID, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[spec.VolumeID] = append(s.files[spec.VolumeID], spec.ReplicaID)
	return made, nil
}

// create makes the file under a name that does not count, and then gives it its own.
func (s *Store) create(spec volume.ReplicaSpec) error {
	name := s.file(spec.VolumeID, spec.ReplicaID)
	unfinished := path.Join(s.opts.Dir, ".new-"+path.Base(name))
	if err := s.opts.FS.MkdirAll(s.opts.Dir); err != nil {
		return err
	}
	f, err := s.opts.FS.Open(unfinished, true)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Truncate(int64(spec.SizeBytes)), f.Sync(), f.Close()); err != nil {
		return errors.Join(err, s.opts.FS.RemoveAll(unfinished))
	}
	return errors.Join(s.opts.FS.Rename(unfinished, name), layer.SyncAbove(s.opts.FS, name))
}

// Remove implements volume.Store.
func (s *Store) Remove(volumeID string, replicaID uint32) error {
	if !s.has(volumeID, replicaID) {
		return nil
	}
	err := s.opts.FS.RemoveAll(s.file(volumeID, replicaID))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("delete the file of local volume %s: %w", volumeID, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.last, volumeID)
	s.files[volumeID] = slices.DeleteFunc(s.files[volumeID], func(id uint32) bool { return id == replicaID })
	if len(s.files[volumeID]) == 0 {
		delete(s.files, volumeID)
	}
	return nil
}

// Used implements volume.Store.
func (s *Store) Used(volumeID string, replicaID uint32) (u volume.Used, err error) {
	f, err := s.open(volumeID, replicaID)
	if err != nil {
		return u, err
	}
	defer f.Close()
	n, err := f.Used()
	return volume.Used{Bytes: uint64(n)}, err
}

func (s *Store) open(volumeID string, replicaID uint32) (layer.File, error) {
	if !s.has(volumeID, replicaID) {
		return nil, fmt.Errorf("local volume %s: %w", volumeID, errNotHere)
	}
	return s.opts.FS.Open(s.file(volumeID, replicaID), false)
}

// Attach implements volume.Store.
func (s *Store) Attach(ctx context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	v, err := s.opts.Catalog.UpdateVolume(ctx, req.VolumeID, func(v *argonv1.Volume) error {
		if err := volume.Deposed(v, req.Epoch); err != nil {
			return err
		}
		r := s.here(v)
		if r == nil {
			return fmt.Errorf("local volume %s does not lie on this server", v.GetMeta().GetName())
		}
		f, err := s.open(req.VolumeID, r.GetId())
		if err != nil {
			return fmt.Errorf("the file of local volume %s: %w", v.GetMeta().GetName(), err)
		}
		_ = f.Close() // nothing was written to it
		_, err = volume.Take(v, volume.Primary{ServerID: s.opts.ServerID, MachineID: req.MachineID}, time.Now())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("attach volume: %w", err)
	}
	a := newAttachment(s, v)
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.last[req.VolumeID]
	s.last[req.VolumeID] = a
	a.wg.Go(func() { a.begin(before, s.here(v).GetId(), req.GuestRuns) })
	return a, nil
}

// mark is a file that is there while a volume's disk has failed under a guest.
func (s *Store) mark(volumeID string) string {
	return filepath.Join(s.opts.RunDir, volumeID+".failed")
}

// failure is how a volume's disk failed under a guest that still runs, and so may rely on
// what was lost. Whoever else begins anew.
func (s *Store) failure(volumeID string, guestRuns bool) error {
	if !guestRuns {
		_ = os.Remove(s.mark(volumeID)) // most often there is none
		return nil
	}
	why, err := os.ReadFile(s.mark(volumeID))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(errors.New("the disk failed before: "+string(why)), err)
}

// here is a volume's replica on this server; nil if there is none that is whole.
func (s *Store) here(v *argonv1.Volume) *argonv1.Replica {
	for _, r := range v.GetReplicas() {
		if r.GetServerId() == s.opts.ServerID && record.InSync(r) {
			return r
		}
	}
	return nil
}
