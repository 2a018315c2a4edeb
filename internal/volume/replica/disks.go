package replica

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/argon-cluster/argon/internal/host/chans"
)

// Manager manages a set of replicas. It is implemented by Store and Disks.
type Manager interface {
	Get(volumeID string, replicaID uint32) (*Replica, error)
	List() []Info
	Create(CreateSpec) (Info, error)
	Remove(volumeID string, replicaID uint32) error
}

// Disks combines a server's stores, one per disk, into one Manager. A disk that hangs or fails does
// not affect the others, because the stores share no lock and a clone reads its base only from its
// own store. The zero value is empty and ready to use. Disks is safe for concurrent use.
type Disks struct {
	mu     sync.Mutex
	stores map[string]*Store
}

// Add takes ownership of a store.
func (d *Disks) Add(name string, s *Store) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stores == nil {
		d.stores = map[string]*Store{}
	}
	d.stores[name] = s
}

// Drop removes a store and returns it for the caller to close, or nil if there is none.
func (d *Disks) Drop(name string) *Store {
	d.mu.Lock()
	defer d.mu.Unlock()
	defer delete(d.stores, name)
	return d.stores[name]
}

// all returns the stores sorted by disk name.
func (d *Disks) all() (list []*Store) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(d.stores)) {
		list = append(list, d.stores[name])
	}
	return list
}

// Get implements Manager.
func (d *Disks) Get(volumeID string, replicaID uint32) (r *Replica, err error) {
	err = ErrNotFound
	for _, s := range d.all() {
		if r, err = s.Get(volumeID, replicaID); err == nil {
			break
		}
	}
	return r, err
}

// Of returns the name of the disk that holds a replica, or "" if none does.
func (d *Disks) Of(volumeID string, replicaID uint32) string {
	r, err := d.Get(volumeID, replicaID)
	if err != nil {
		return ""
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, s := range d.stores {
		if s == r.store {
			return name
		}
	}
	return ""
}

// List implements Manager.
func (d *Disks) List() (list []Info) {
	for _, s := range d.all() {
		list = append(list, s.List()...)
	}
	return list
}

// Create implements Manager.
func (d *Disks) Create(spec CreateSpec) (Info, error) {
	if r, err := d.Get(spec.VolumeID, spec.ReplicaID); err == nil {
		return r.Info(), nil
	}
	d.mu.Lock()
	s := d.stores[spec.Disk]
	d.mu.Unlock()
	if s == nil {
		return Info{}, fmt.Errorf("create replica %d of volume %s: disk %s not found", spec.ReplicaID, spec.VolumeID, spec.Disk)
	}
	return s.Create(spec)
}

// Remove implements Manager. If the replica could not be opened, Remove looks for its files on
// every disk, except those that are suspended as unresponsive.
func (d *Disks) Remove(volumeID string, replicaID uint32) error {
	if r, err := d.Get(volumeID, replicaID); err == nil {
		return r.store.Remove(volumeID, replicaID)
	}
	for _, s := range d.all() {
		if chans.IsClosed(s.suspension()) {
			continue
		}
		if _, err := s.opts.FS.ReadDir(s.dirOf(volumeID, replicaID)); err == nil {
			return s.Remove(volumeID, replicaID)
		}
	}
	return nil
}

// RemoveImage is like Store.RemoveImage, but calls the remove callback only if no replica on any
// disk reads from the image.
func (d *Disks) RemoveImage(id string, remove func() error) error {
	for _, s := range d.all() {
		within := remove
		remove = func() error { return s.RemoveImage(id, within) }
	}
	return remove()
}

// ReopenImage calls Store.ReopenImage for each disk.
func (d *Disks) ReopenImage(id string) {
	for _, s := range d.all() {
		s.ReopenImage(id)
	}
}

// Close closes all stores.
func (d *Disks) Close() (err error) {
	for _, s := range d.all() {
		err = errors.Join(err, s.Close())
	}
	return err
}
