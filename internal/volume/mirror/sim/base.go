package sim

import (
	"context"
	"errors"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// This file simulates a volume that is based on an image, and that is flattened concurrently with
// all other events.

const (
	imageID   = "image"
	imageFile = "/image"
	// imageSectors is the size of the base image in sectors. The image is smaller than the volume,
	// and the volume's remaining sectors are zero.
	imageSectors = sectors - 5
)

// makeImage generates the volume's initial contents, with data, holes and zeros. The checker sees
// them as written and flushed before any other operation.
func (w *world) makeImage() []byte {
	var content []byte
	for i := range imageSectors {
		var v value
		if i/8%3 != 1 {
			w.values++
			v = w.values
			w.checker.Answered(w.checker.Write(operators, i, 1, v, false), nil)
		}
		content = append(content, fill(v, 1)...)
	}
	w.checker.Answered(w.checker.Flush(operators), nil)
	return content
}

// putImage durably writes an image to a server's disk.
func putImage(fs *simfs.FS, content []byte) error {
	f, err := fs.Open(imageFile, true)
	if err != nil {
		return err
	}
	err = f.Truncate(int64(len(content)))
	for off := 0; err == nil && off < len(content); off += volume.SectorSize {
		if p := content[off : off+volume.SectorSize]; p[0] != 0 {
			_, err = f.WriteAt(p, int64(off))
		}
	}
	return errors.Join(err, f.Sync(), layer.WriteImageSums(fs, imageFile, imageFile+layer.ImageSumsSuffix), fs.SyncDir("/"))
}

// base returns the base from which replicas are created.
func (w *world) base() layer.BaseRef {
	if !w.based {
		return layer.BaseRef{}
	}
	return layer.BaseRef{Image: imageID}
}

// createLateReplica simulates the agent of a server that receives the base image later than the
// other servers. The agent creates a replica that holds only the volume's initial contents, without
// any writes.
func (w *world) createLateReplica() {
	if w.late == 0 {
		return
	}
	w.change("create a replica late", func(v *catalogv1.Volume) {
		r := v.GetReplicas()[w.late-1]
		r.State, r.Incarnation, r.Based = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, 1, true
		r.EqualBefore = mirror.FirstGeneration
		if w.opts.BreakLate {
			r.EqualBefore = v.GetEqualBefore()
		}
	})
	w.late = 0
	w.stats.Late++
}

// requestFlatten simulates an operator's request to make the volume independent of its image.
func (w *world) requestFlatten() {
	w.change("request flattening", func(v *catalogv1.Volume) {
		v.Base.Flattening = true
	})
}

// flatten simulates a server's agent flattening its replica.
func (s *server) flatten() error {
	r, err := s.store.Get(volumeID, uint32(s.number))
	if err != nil || !s.view.GetBase().GetFlattening() || !r.Based() {
		return err
	}
	more, err := r.Flatten(context.Background())
	if err == nil && !more {
		s.w.trace("%s is flattened", s.name)
		s.w.stats.Flattened++
	}
	return err
}
