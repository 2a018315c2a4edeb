package imagestore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// Store adapts this server's image store for the agent.
type Store struct {
	Images   *image.Store
	Apps     Apps
	Replicas *replica.Disks
	Peers    *peer.Clients
	Log      *slog.Logger
}

// List implements agent/image.Storage.
func (c Store) List(context.Context) ([]string, error) { return c.Images.List() }

// Has implements agent/image.Storage.
func (c Store) Has(_ context.Context, imageID string) (bool, error) {
	return c.Images.Has(imageID)
}

// Remove implements agent/image.Storage. It keeps an image that local replicas still read from.
func (c Store) Remove(_ context.Context, imageID string) error {
	return c.Replicas.RemoveImage(imageID, func() error {
		if err := rootfs.Remove(c.Apps.path(imageID)); err != nil {
			return err // The deletion is retried only while the archive exists.
		}
		return c.Images.Remove(imageID)
	})
}

// Suspect implements agent/image.Storage.
func (c Store) Suspect(imageID string) bool { return c.Images.Suspect(imageID) }

// Repair implements agent/image.Storage.
func (c Store) Repair(ctx context.Context, i *catalogv1.Image, from []*argonv1.Server) error {
	if damage := c.Images.Verify(ctx, i.GetMeta().GetId(), i.GetSha256()); damage != nil {
		if err := c.Fetch(ctx, i, from, func(int64, int64) {}); err != nil {
			return errors.Join(damage, err)
		}
		c.Log.Warn("replaced a damaged copy of an image", "image", i.GetMeta().GetName(), "err", damage)
	}
	c.Replicas.ReopenImage(i.GetMeta().GetId())
	return nil
}

// Unpack implements agent/image.Storage.
func (c Store) Unpack(ctx context.Context, imageID string, progress func(int64)) error {
	_, err := c.Apps.Unpacked(ctx, c.Images, imageID, progress)
	return err
}

// RemoveTree implements agent/image.Storage.
func (c Store) RemoveTree(_ context.Context, imageID string) error {
	return rootfs.Remove(c.Apps.path(imageID))
}

// Fetch implements agent/image.Storage. It tries the servers in order until one delivers a complete
// copy.
func (c Store) Fetch(ctx context.Context, i *catalogv1.Image, from []*argonv1.Server, progress func(copied, checked int64)) error {
	err := errors.New("no live server has a copy of the image")
	for _, s := range from {
		if err = c.fetchFrom(ctx, i, s, progress); err == nil || ctx.Err() != nil {
			return err
		}
		c.Log.Warn("failed to copy image from server", "image", i.GetMeta().GetName(), "server", s.GetMeta().GetName(), "err", err)
	}
	return fmt.Errorf("copy image %s: %w", i.GetMeta().GetName(), err)
}

func (c Store) fetchFrom(ctx context.Context, i *catalogv1.Image, s *argonv1.Server, progress func(copied, checked int64)) error {
	images, err := c.Peers.Peer(s.GetMeta().GetId())
	if err != nil {
		return err
	}
	id := i.GetMeta().GetId()
	from := func(write func(int64, []byte) error) error { return peer.ReadImage(ctx, images, id, write) }
	return c.Images.Fetch(ctx, id, int64(i.GetSizeBytes()), i.GetSha256(), from, func(p image.Progress) {
		if p.Phase == "checking" {
			progress(p.Total, p.Done)
		} else {
			progress(p.Done, 0)
		}
	})
}
