// Package storetest is the conformance suite for volume stores. Run checks the behavior that the
// rest of Argon relies on, using in-memory records. Guarantees specific to one store are tested in
// that store's package.
package storetest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
)

// Records is an in-memory implementation of the catalog and view that stores use. It is safe for
// concurrent use.
type Records struct {
	mu      sync.Mutex
	volumes map[string]*catalogv1.Volume
	changed chan struct{}
}

// NewRecords returns an empty Records.
func NewRecords() *Records {
	return &Records{volumes: map[string]*catalogv1.Volume{}, changed: make(chan struct{})}
}

// Put adds or replaces a record.
func (r *Records) Put(v *catalogv1.Volume) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.put(v)
}

func (r *Records) put(v *catalogv1.Volume) {
	v.Meta.Revision++
	r.volumes[v.GetMeta().GetId()] = v
	close(r.changed)
	r.changed = make(chan struct{})
}

// UpdateVolume applies change to a record, unless change returns an error.
func (r *Records) UpdateVolume(_ context.Context, id string, change func(*catalogv1.Volume) error) (*catalogv1.Volume, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.volumes[id] == nil {
		return nil, fmt.Errorf("volume %s not found", id)
	}
	v := proto.CloneOf(r.volumes[id])
	if err := change(v); err != nil {
		return nil, err
	}
	r.put(v)
	return proto.CloneOf(v), nil
}

// Await waits until a volume's record meets a condition, and returns that record.
func (r *Records) Await(t testing.TB, id string, condition func(*catalogv1.Volume) bool) *catalogv1.Volume {
	t.Helper()
	deadline := time.After(4 * timeout)
	for {
		changed := r.VolumeChanged(id)
		if v := r.Volume(id); condition(v) {
			return v
		}
		select {
		case <-changed:
		case <-deadline:
			t.Fatalf("timed out; the record is %v", r.Volume(id))
		}
	}
}

// Change is like UpdateVolume, for a change that cannot fail.
func (r *Records) Change(id string, change func(*catalogv1.Volume)) {
	_, _ = r.UpdateVolume(context.Background(), id, func(v *catalogv1.Volume) error {
		change(v)
		return nil
	})
}

// GetVolume returns a volume's record.
func (r *Records) GetVolume(_ context.Context, id string) (*catalogv1.Volume, error) {
	return r.Volume(id), nil
}

// Volume returns a volume's record, or nil if there is none.
func (r *Records) Volume(id string) *catalogv1.Volume {
	r.mu.Lock()
	defer r.mu.Unlock()
	return proto.CloneOf(r.volumes[id])
}

// ServerAlive always returns true.
func (r *Records) ServerAlive(string) bool { return true }

// VolumeChanged returns a channel that is closed when any record changes.
func (r *Records) VolumeChanged(string) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changed
}

// Timeout implements mirror.View.
func (*Records) Timeout(d time.Duration) time.Duration { return d }
