// Package rbd stores volumes as RBD images in Ceph. It attaches images, fences former primaries, and
// creates and deletes images and snapshots. Decisions about records belong to package driver, and
// copying between stores belongs to package move.
//
// All I/O passes through a gateway: a qemu-nbd process that is the Ceph client. Guests therefore
// never hold a Ceph key. Three invariants protect a volume (docs/decisions/0088):
//
//   - R1. A gateway's Ceph address is committed to the volume's record, in the primary's epoch,
//     before the gateway receives a request.
//   - R2. The recorded address is blocklisted before another gateway opens the image, unless its
//     gateway completed every request and exited.
//   - R3. Only a gateway changes an image's data. The rbd program is not fenced, so it runs only
//     commands that are harmless if a paused server executes them much later.
package rbd

import (
	"context"
	"fmt"
	"log/slog"
	"os/exec"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/libdir"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// Barrier synchronizes the volumes of a group snapshot. See mirror.Barrier.PauseTogether.
type Barrier interface {
	PauseTogether(ctx context.Context, s *argonv1.Snapshot, pause func()) error
}

// Store gives one server access to the volumes in all Ceph stores. It is safe for concurrent use.
type Store struct {
	ServerID string
	// Dir is a private directory for the gateways' sockets. It is created on first use.
	Dir     string
	Catalog volume.Catalog
	View    volume.View
	Barrier Barrier
	// Client returns a client for the named store.
	Client func(ctx context.Context, store string) (*cephcli.Client, error)
	// Health returns the last observed status of the named store, or nil.
	Health func(store string) *catalogv1.StoreStatus
	// ImagePath returns the path of the raw file of an Argon image on this server, or an error if it is damaged.
	ImagePath func(ctx context.Context, imageID string) (string, error)
	Log       *slog.Logger

	bases sync.Map // *sync.Mutex by image ID; serializes the import and deletion of a base image
}

// Available reports whether this server has the programs that a Store runs.
func Available() bool {
	for _, program := range []string{"ceph", "rbd", "qemu-nbd"} {
		if _, err := exec.LookPath(program); err != nil {
			return false
		}
	}
	// Distributions package QEMU's RBD driver separately, as a module.
	return libdir.Find("qemu/block-rbd.so") != "" || libdir.Find("qemu-kvm/block-rbd.so") != ""
}

// Name implements volume.NamedStore.
func (s *Store) Name() argonv1.VolumeStore { return argonv1.VolumeStore_VOLUME_STORE_CEPH }

// Attach implements volume.Attacher.
func (s *Store) Attach(ctx context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	var image *argonv1.RbdImage
	v, err := s.Catalog.UpdateVolume(ctx, req.VolumeID, func(v *catalogv1.Volume) (err error) {
		if err := volume.Deposed(v, req.Epoch); err != nil {
			return err
		}
		if req.MoveAttempt != 0 {
			image = record.RBDImageIn(v, v.GetMove().GetStore())
			return volume.CheckMoveAttempt(v, req.MoveAttempt)
		}
		if image = record.RBDImage(v); !record.RBDReady(image) {
			return fmt.Errorf("volume %s has no RBD image", v.GetMeta().GetName())
		}
		_, err = volume.Take(v, volume.Primary{ServerID: s.ServerID, MachineID: req.MachineID}, time.Now())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("attach volume: %w", err)
	}
	return startAttachment(s, v, image), nil
}

// image returns a handle for the image that a record describes.
func (s *Store) image(ctx context.Context, i *argonv1.RbdImage) (image, error) {
	c, err := s.Client(ctx, i.GetStore())
	return image{client: c, name: i.GetName()}, err
}

// findImage returns the named image of a volume, or nil if the volume no longer has it.
func findImage(v *catalogv1.Volume, name string) *argonv1.RbdImage {
	for _, i := range v.GetRbdImages() {
		if i.GetName() == name {
			return i
		}
	}
	return nil
}
