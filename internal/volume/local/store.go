// Package local implements a volume.Store in which each volume is one file on one server. It is for
// scratch disks and for applications that replicate their own data.
//
// It creates, deletes and attaches those files. Replication and snapshots belong to package mirror.
//
// A volume's file is DIR/<volume id>.<replica id>, a sparse raw image of the volume's size. Its checksums are in
// hidden files beside it.
//
// A volume can be attached only on its own server, so only earlier attachments in the same process
// need fencing.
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

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// Options configures a Store.
type Options struct {
	ServerID string
	FS       layer.FS
	Dir      string
	// RunDir holds the disk failure markers. It is cleared by a reboot, which also stops the guests
	// that the markers apply to.
	RunDir string
	// BootID identifies the current boot of the kernel.
	BootID string
	// OnMismatch is called for each damaged page, and must not block.
	OnMismatch func()
	// ReserveBytes is the amount of disk space to leave free.
	ReserveBytes uint64
	Catalog      volume.Catalog
	View         volume.View
	// Note is called for operator-visible events about a volume. It may be nil.
	Note func(volumeID string, n volume.Note)
	Log  *slog.Logger
}

// Store manages the local volumes of one server.
type Store struct {
	opts Options

	mu    sync.Mutex
	files map[string][]uint32 // replica IDs by volume
	// lostSums holds the IDs of the volumes that had lost their checksums when the store was opened.
	lostSums map[string]bool
	// last holds each volume's newest attachment. A new attachment starts only when the previous
	// one is idle.
	last map[string]*attachment
}

var _ volume.Store = (*Store)(nil)

// incarnation is the incarnation of every local replica.
const incarnation = 1

// errNotHere indicates that a replica's file does not exist.
var errNotHere = errors.New("no such replica on this server")

// Open scans the directory for volume files. The directory is created only with the first volume,
// so nothing is written to the mount point of an unmounted disk.
func Open(opts Options) (*Store, error) {
	s := &Store{opts: opts, files: map[string][]uint32{}, lostSums: map[string]bool{}, last: map[string]*attachment{}}
	names, err := opts.FS.ReadDir(opts.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list local volumes: %w", err)
	}
	for _, name := range names {
		volumeID, number, _ := strings.Cut(name, ".")
		id, err := strconv.ParseUint(number, 10, 32)
		switch {
		case volumeID == "" && slices.Contains(names, strings.TrimSuffix(number, path.Ext(number))): // a volume's checksums
		case volumeID == "": // left by an interrupted Create or Remove
			if err := opts.FS.RemoveAll(path.Join(opts.Dir, name)); err != nil {
				return nil, fmt.Errorf("remove unfinished local volume: %w", err)
			}
		case err != nil:
			opts.Log.Warn("ignoring file that is not a volume", "path", path.Join(opts.Dir, name))
		default:
			s.files[volumeID] = append(s.files[volumeID], uint32(id))
			s.checkSums(volumeID, uint32(id))
		}
	}
	return s, nil
}

// checkSums notes a loss of a volume's checksums. Other errors may pass, and are left to the next attachment.
func (s *Store) checkSums(volumeID string, replicaID uint32) {
	f, err := s.openChecked(volumeID, replicaID)
	if err == nil {
		_ = f.Close() // No data was written.
	}
	if errors.Is(err, layer.ErrLostSums) {
		s.opts.Log.Error("failed to open local volume", "volume", volumeID, "err", err)
		s.lostSums[volumeID] = true
	}
}

func (s *Store) file(volumeID string, id uint32) string {
	return path.Join(s.opts.Dir, fmt.Sprintf("%s.%d", volumeID, id))
}

// Name implements volume.NamedStore.
func (s *Store) Name() argonv1.VolumeStore { return argonv1.VolumeStore_VOLUME_STORE_LOCAL }

// List implements volume.Store. It omits the volumes without checksums, so that they are reported as damaged.
func (s *Store) List() map[string][]uint32 {
	list := s.listFiles()
	s.mu.Lock()
	defer s.mu.Unlock()
	for volumeID := range s.lostSums {
		delete(list, volumeID)
	}
	return list
}

func (s *Store) listFiles() map[string][]uint32 {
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

// Create implements volume.Store. It rejects a replica that would need a resync, because a local
// volume has no second replica to copy from.
func (s *Store) Create(spec volume.ReplicaSpec) (volume.CreateResult, error) {
	result := volume.CreateResult{Incarnation: incarnation}
	if s.has(spec.VolumeID, spec.ReplicaID) {
		return result, nil
	}
	if spec.Base != nil || spec.Behind {
		return result, errors.New("local volumes do not support base images, base snapshots or resync")
	}
	if err := s.create(spec); err != nil {
		return result, fmt.Errorf("create file of local volume %s: %w", spec.VolumeID, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[spec.VolumeID] = append(s.files[spec.VolumeID], spec.ReplicaID)
	return result, nil
}

// create creates the file under a temporary name and then renames it.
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
	if err := errors.Join(s.opts.FS.Rename(unfinished, name), layer.SyncParents(s.opts.FS, name)); err != nil {
		return err
	}
	checked, err := s.openChecked(spec.VolumeID, spec.ReplicaID)
	if err != nil {
		return err
	}
	defer checked.Close()
	if err := checked.Recompute(0); err != nil {
		return err
	}
	return checked.Checkpoint(checked.Sync)
}

func (s *Store) openChecked(volumeID string, replicaID uint32) (*layer.Flat, error) {
	return layer.OpenFlat(s.opts.FS, s.file(volumeID, replicaID), volumeID, s.opts.BootID, s.opts.OnMismatch)
}

// Remove implements volume.Store.
func (s *Store) Remove(volumeID string, replicaID uint32) error {
	if !s.has(volumeID, replicaID) {
		return nil
	}
	data := s.file(volumeID, replicaID)
	sums, states := layer.FlatSidecars(data)
	for _, name := range []string{states, sums, data} {
		if err := s.opts.FS.RemoveAll(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("delete file of local volume %s: %w", volumeID, err)
		}
	}
	if err := s.opts.FS.SyncDir(s.opts.Dir); err != nil { // A power cut must not bring back a file without a record.
		return fmt.Errorf("sync %s: %w", s.opts.Dir, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.last, volumeID)
	s.files[volumeID] = slices.DeleteFunc(s.files[volumeID], func(id uint32) bool { return id == replicaID })
	if len(s.files[volumeID]) == 0 {
		delete(s.files, volumeID)
		delete(s.lostSums, volumeID)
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

// Report describes the files of the local volumes.
func (s *Store) Report() (found []*argonv1.FoundReplica, err error) {
	for volumeID, ids := range s.listFiles() {
		for _, id := range ids {
			f, err := s.open(volumeID, id)
			if err != nil {
				return nil, err
			}
			size, err := f.Size()
			if err := errors.Join(err, f.Close()); err != nil {
				return nil, fmt.Errorf("measure local volume %s: %w", volumeID, err)
			}
			found = append(found, &argonv1.FoundReplica{
				VolumeId: volumeID, ReplicaId: id, Incarnation: incarnation, SizeBytes: uint64(size), Disk: record.MainDisk,
				Local: true, Complete: true,
			})
		}
	}
	return found, nil
}

func (s *Store) open(volumeID string, replicaID uint32) (layer.File, error) {
	if !s.has(volumeID, replicaID) {
		return nil, fmt.Errorf("local volume %s: %w", volumeID, errNotHere)
	}
	return s.opts.FS.Open(s.file(volumeID, replicaID), false)
}

// Attach implements volume.Store.
func (s *Store) Attach(ctx context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	v, err := s.opts.Catalog.UpdateVolume(ctx, req.VolumeID, func(v *catalogv1.Volume) error {
		if err := volume.Deposed(v, req.Epoch); err != nil {
			return err
		}
		r := s.localReplica(v)
		if r == nil {
			return fmt.Errorf("local volume %s is not on this server", v.GetMeta().GetName())
		}
		f, err := s.open(req.VolumeID, r.GetId())
		if err != nil {
			return fmt.Errorf("open file of local volume %s: %w", v.GetMeta().GetName(), err)
		}
		_ = f.Close() // nothing was written
		_, err = volume.Take(v, volume.Primary{ServerID: s.opts.ServerID, MachineID: req.MachineID}, time.Now())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("attach volume: %w", err)
	}
	a := newAttachment(s, v)
	s.mu.Lock()
	defer s.mu.Unlock()
	previous := s.last[req.VolumeID]
	s.last[req.VolumeID] = a
	a.wg.Go(func() { a.run(previous, s.localReplica(v).GetId(), req.GuestRuns) })
	return a, nil
}

// failureMarker returns the path of the file that records a disk failure under a running guest.
func (s *Store) failureMarker(volumeID string) string {
	return filepath.Join(s.opts.RunDir, volumeID+".failed")
}

// failure returns the volume's earlier disk error if the guest is still running, because that guest
// may rely on data that the error lost. If the guest is not running, the method clears the failure
// marker instead.
func (s *Store) failure(volumeID string, guestRuns bool) error {
	if !guestRuns {
		_ = os.Remove(s.failureMarker(volumeID)) // usually does not exist
		return nil
	}
	why, err := os.ReadFile(s.failureMarker(volumeID))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(errors.New("the disk failed earlier: "+string(why)), err)
}

// localReplica returns the volume's in-sync replica on this server, or nil.
func (s *Store) localReplica(v *catalogv1.Volume) *argonv1.Replica {
	for _, r := range v.GetReplicas() {
		if r.GetServerId() == s.opts.ServerID && record.InSync(r) {
			return r
		}
	}
	return nil
}
