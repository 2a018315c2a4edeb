// Package storetest has the tests that every store of volumes passes, whatever it is made
// of: what the rest of Argon relies on.
//
// What lives here: Run, and records in memory for it. What must not: what only one store
// promises; that has tests beside it.
package storetest

import (
	"context"
	"fmt"
	"sync"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Records are volumes' records in memory: the catalog, and the view of it, as stores want
// them. Safe for concurrent use.
type Records struct {
	mu      sync.Mutex
	volumes map[string]*argonv1.Volume
	changed chan struct{}
}

// NewRecords has none yet.
func NewRecords() *Records {
	return &Records{volumes: map[string]*argonv1.Volume{}, changed: make(chan struct{})}
}

// Put replaces a record, or adds it.
func (r *Records) Put(v *argonv1.Volume) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.put(v)
}

func (r *Records) put(v *argonv1.Volume) {
	v.Meta.Revision++
	r.volumes[v.GetMeta().GetId()] = v
	close(r.changed)
	r.changed = make(chan struct{})
}

// UpdateVolume changes a record, unless change fails.
func (r *Records) UpdateVolume(_ context.Context, id string, change func(*argonv1.Volume) error) (*argonv1.Volume, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.volumes[id] == nil {
		return nil, fmt.Errorf("there is no volume %s", id)
	}
	v := proto.CloneOf(r.volumes[id])
	if err := change(v); err != nil {
		return nil, err
	}
	r.put(v)
	return proto.CloneOf(v), nil
}

// GetVolume reads one.
func (r *Records) GetVolume(_ context.Context, id string) (*argonv1.Volume, error) {
	return r.Volume(id), nil
}

// Volume reads one; nil if there is none.
func (r *Records) Volume(id string) *argonv1.Volume {
	r.mu.Lock()
	defer r.mu.Unlock()
	return proto.CloneOf(r.volumes[id])
}

// ServerAlive says that all are.
func (r *Records) ServerAlive(string) bool { return true }

// VolumeChanged is closed at the next change of any.
func (r *Records) VolumeChanged(string) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changed
}
