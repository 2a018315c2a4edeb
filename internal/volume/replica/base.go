package replica

import (
	"fmt"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// base opens the image or snapshot that a local replica is based on.
func (s *Store) base(ref layer.BaseRef) (layer.Base, error) {
	if ref.Image != "" {
		if s.opts.Images == nil {
			return nil, fmt.Errorf("open image %s: no image store configured", ref.Image)
		}
		base, err := layer.OpenImage(s.opts.FS, s.opts.Images(ref.Image), func() {
			if s.opts.OnImageMismatch != nil {
				s.opts.OnImageMismatch(ref.Image)
			}
		})
		if err != nil {
			return nil, fmt.Errorf("open image %s: %w", ref.Image, err)
		}
		return base, nil
	}
	for _, r := range s.replicasOf(ref.Volume) {
		if v, err := r.openSnapshot(ref.Snapshot); err == nil {
			return v, nil
		}
	}
	return nil, fmt.Errorf("snapshot %d of volume %s: %w", ref.Snapshot, ref.Volume, volume.ErrNoSnapshot)
}

// ReopenImage makes the replicas that read from an image use its new files.
func (s *Store) ReopenImage(id string) {
	for _, r := range s.all() {
		if r.files.Superblock().Base.Image == id {
			r.maintenance.Lock()
			r.files.ReopenBase()
			r.maintenance.Unlock()
		}
	}
}

func closeBase(b layer.Base) error {
	if b == nil {
		return nil
	}
	return b.Close()
}

// replicasOf returns the local replicas of a volume.
func (s *Store) replicasOf(volumeID string) []*Replica {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []*Replica
	for k, r := range s.replicas {
		if k.volumeID == volumeID {
			list = append(list, r)
		}
	}
	return list
}
