package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// NamedStore is an engine that can be registered. If it keeps replicas, it must also implement Store.
type NamedStore interface {
	Attacher
	// Name returns the value by which a volume's record selects the store.
	Name() argonv1.VolumeStore
}

// Registry combines the stores of one server into a single Store. It routes each request to the
// store that the volume's record names, or to the default store. It is immutable.
type Registry struct {
	stores    map[argonv1.VolumeStore]Store
	attachers map[argonv1.VolumeStore]Attacher
}

var _ Store = Registry{}

// NewRegistry returns a registry of the given stores, which must have different names.
func NewRegistry(stores ...NamedStore) Registry {
	r := Registry{stores: map[argonv1.VolumeStore]Store{}, attachers: map[argonv1.VolumeStore]Attacher{}}
	for _, s := range stores {
		r.attachers[s.Name()] = s
		if store, ok := s.(Store); ok {
			r.stores[s.Name()] = store
		}
	}
	return r
}

func named[T any](stores map[argonv1.VolumeStore]T, name argonv1.VolumeStore) (T, error) {
	name = cmp.Or(name, driver.Default)
	store, ok := stores[name]
	if !ok {
		return store, fmt.Errorf("volume store %s is not supported by this server's Argon version; upgrade it", name)
	}
	return store, nil
}

// List implements Store.
func (r Registry) List() map[string][]uint32 {
	all := map[string][]uint32{}
	for _, store := range r.stores {
		maps.Copy(all, store.List())
	}
	return all
}

// Create implements Store.
func (r Registry) Create(spec ReplicaSpec) (CreateResult, error) {
	store, err := named(r.stores, spec.Store)
	if err != nil {
		return CreateResult{}, err
	}
	return store.Create(spec)
}

// Remove implements Store. It asks every store to remove the replica, and not only the store that
// lists the replica. This is necessary because a replica that could not be opened is not listed by
// any store, but must still be deleted.
func (r Registry) Remove(volumeID string, replicaID uint32) error {
	for _, store := range r.stores {
		if err := store.Remove(volumeID, replicaID); err != nil {
			return err
		}
	}
	return nil
}

// Used implements Store.
func (r Registry) Used(volumeID string, replicaID uint32) (u Used, err error) {
	err = errors.New("this server has no volume store")
	for _, store := range r.stores {
		if u, err = store.Used(volumeID, replicaID); err == nil {
			break
		}
	}
	return u, err
}

// Attach implements Store.
func (r Registry) Attach(ctx context.Context, req AttachRequest) (Attachment, error) {
	store, err := named(r.attachers, req.Store)
	if err != nil {
		return nil, err
	}
	return store.Attach(ctx, req)
}
