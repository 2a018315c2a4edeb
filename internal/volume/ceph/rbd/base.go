package rbd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"syscall"
)

// This file manages base images: the copies of Argon images in a pool, from which volumes are cloned.
// A base image is uploaded for its first clone, and is deleted with its last. An upload gets its
// final name only once it is complete.

const baseSnapshot = "base"

// lockBase returns the base image in the clone's pool, and keeps this server's other tasks from using
// it until unlock is called.
func (s *Store) lockBase(clone image, imageID string) (base image, unlock func()) {
	entry, _ := s.bases.LoadOrStore(imageID, &sync.Mutex{})
	mu := entry.(*sync.Mutex)
	mu.Lock()
	return clone.sibling("argon-image-" + strings.ToLower(imageID)), mu.Unlock
}

// cloneBase creates an image as a clone of an Argon image. If another server deletes the base image
// meanwhile, the call fails, and the next call uploads the image again.
func (s *Store) cloneBase(ctx context.Context, clone image, imageID string) error {
	base, unlock := s.lockBase(clone, imageID)
	defer unlock()
	if err := removeUploads(ctx, clone); err != nil {
		return err
	}
	_, err := base.info(ctx)
	if errors.Is(err, syscall.ENOENT) {
		err = s.upload(ctx, imageID, base, clone)
	}
	if err != nil {
		return err
	}
	base.snapshot = baseSnapshot
	if err := base.createSnapshot(ctx); err != nil {
		return err
	}
	return clone.cloneFrom(ctx, base)
}

// uploadPrefix starts the temporary names of the uploads that were made for a clone.
func uploadPrefix(clone image) string { return clone.name + ".upload-" }

func (s *Store) upload(ctx context.Context, imageID string, base, clone image) error {
	path, err := s.ImagePath(ctx, imageID)
	if err != nil {
		return err
	}
	temporary := base.sibling(fmt.Sprintf("%s%08x", uploadPrefix(clone), rand.Uint32()))
	if err := temporary.runLong(ctx, "import", features, path); err != nil {
		return err
	}
	err = base.run(ctx, "rename", temporary.String())
	if errors.Is(err, syscall.EEXIST) { // Another server was faster.
		return temporary.remove(ctx)
	}
	return err
}

// removeUploads deletes the interrupted uploads that were made for a clone.
func removeUploads(ctx context.Context, clone image) error {
	var names []string
	if err := clone.client.JSON(ctx, &names, "rbd", "ls", clone.client.Pool); err != nil {
		return err
	}
	for _, name := range names {
		if !strings.HasPrefix(name, uploadPrefix(clone)) {
			continue
		}
		if err := clone.sibling(name).remove(ctx); err != nil {
			return err
		}
	}
	return nil
}

// releaseBase deletes the base image of a former clone, unless it has other clones. Ceph refuses the
// deletion if another server creates a clone in the meantime.
func (s *Store) releaseBase(ctx context.Context, clone image, imageID string) error {
	base, unlock := s.lockBase(clone, imageID)
	defer unlock()
	if err := removeUploads(ctx, clone); err != nil {
		return err
	}
	var clones []json.RawMessage
	if err := ignore(syscall.ENOENT, base.query(ctx, &clones, "children", "--all")); err != nil || len(clones) > 0 {
		return err
	}
	return base.remove(ctx)
}
