package image

import (
	"context"
	"fmt"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	imagefile "github.com/argon-cluster/argon/internal/image"
)

// treeRetention is how long a server keeps the unpacked files of an image after their last use, so
// that a prompt rollback need not unpack them again.
const treeRetention = 2 * time.Hour

// hasTree reports whether an image must be unpacked before a workload can use it.
func hasTree(i *catalogv1.Image) bool { return i.GetSourceFormat() == string(imagefile.App) }

// idleTrees holds the time since which each local container image has been unused, by image ID.
type idleTrees map[string]time.Time

// expired records whether an image is in use, and reports whether its tree is due for removal.
func (t idleTrees) expired(i *catalogv1.Image, inUse bool, now time.Time) bool {
	id := i.GetMeta().GetId()
	if inUse || !hasTree(i) {
		delete(t, id)
		return false
	}
	if _, ok := t[id]; !ok {
		t[id] = now
	}
	return now.Sub(t[id]) >= treeRetention
}

func (rc *Reconciler) removeTree(ctx context.Context, id string) error {
	err := rc.storage.RemoveTree(ctx, id)
	rc.mu.Lock()
	defer rc.mu.Unlock()
	if delete(rc.unpacked, id); err != nil {
		return fmt.Errorf("delete unpacked image: %w", err)
	}
	delete(rc.idle, id)
	return nil
}
