package replica

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
)

// Keeper has replicas: a Store, or Disks.
type Keeper interface {
	Get(volumeID string, replicaID uint32) (*Replica, error)
	List() []Info
	Create(CreateSpec) (Info, error)
	Remove(volumeID string, replicaID uint32) error
}

// Disks are the stores of a server, one for each disk, as one Keeper. They share no lock, and a clone reads only
// from its own store: so a disk that hangs or fails takes nothing of another with it. The zero value has none.
// Safe for concurrent use.
type Disks struct {
	mu     sync.Mutex
	stores map[string]*Store
}

// Add takes a store over.
func (d *Disks) Add(name string, s *Store) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stores == nil {
		d.stores = map[string]*Store{}
	}
	d.stores[name] = s
}

// Drop gives one back, for the caller to close; nil if there is none.
func (d *Disks) Drop(name string) *Store {
	d.mu.Lock()
	defer d.mu.Unlock()
	defer delete(d.stores, name)
	return d.stores[name]
}

// all are in the order of their names.
func (d *Disks) all() (list []*Store) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(d.stores)) {
		list = append(list, d.stores[name])
	}
	return list
}

// Get implements Keeper.
func (d *Disks) Get(volumeID string, replicaID uint32) (r *Replica, err error) {
	err = ErrNotFound
	for _, s := range d.all() {
		if r, err = s.Get(volumeID, replicaID); err == nil {
			break
		}
	}
	return r, err
}

// Of names the disk that has a replica; empty: none has.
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

// List implements Keeper.
func (d *Disks) List() (list []Info) {
	for _, s := range d.all() {
		list = append(list, s.List()...)
	}
	return list
}

// Create implements Keeper.
func (d *Disks) Create(spec CreateSpec) (Info, error) {
	if r, err := d.Get(spec.VolumeID, spec.ReplicaID); err == nil {
		return r.Info(), nil
	}
	d.mu.Lock()
	s := d.stores[spec.Disk]
	d.mu.Unlock()
	if s == nil {
		return Info{}, fmt.Errorf("make replica %d of volume %s: disk %s is not there", spec.ReplicaID, spec.VolumeID, spec.Disk)
	}
	return s.Create(spec)
}

// Remove implements Keeper. One that could not be opened is looked for on each disk that answers.
func (d *Disks) Remove(volumeID string, replicaID uint32) error {
	if r, err := d.Get(volumeID, replicaID); err == nil {
		return r.store.Remove(volumeID, replicaID)
	}
	for _, s := range d.all() {
		if isClosed(s.suspension()) {
			continue
		}
		if _, err := s.opts.FS.ReadDir(s.dirOf(volumeID, replicaID)); err == nil {
			return s.Remove(volumeID, replicaID)
		}
	}
	return nil
}

// RemoveImage is Store.RemoveImage for all of them.
func (d *Disks) RemoveImage(id string, remove func() error) error {
	for _, s := range d.all() {
		within := remove
		remove = func() error { return s.RemoveImage(id, within) }
	}
	return remove()
}

// Close closes all.
func (d *Disks) Close() (err error) {
	for _, s := range d.all() {
		err = errors.Join(err, s.Close())
	}
	return err
}
