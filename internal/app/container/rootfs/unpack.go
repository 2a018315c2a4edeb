package rootfs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/filetree"
)

// File names in an unpacked image's directory.
const (
	treeName   = "root"
	configName = "config.json"
)

// Tree is an unpacked image.
type Tree struct {
	// Root is the directory with the image's files. Containers never write to it.
	Root string
	// Config is the image's run configuration.
	Config v1.Config
	// LargeIDs lists the user and group IDs above 65535 that the image uses.
	LargeIDs []uint32
}

// storedConfig is the content of the file configName.
type storedConfig struct {
	v1.Config
	LargeIDs []uint32 `json:",omitempty"`
}

// Args returns a container's command line: the image's entrypoint followed by args, or by the
// image's Cmd if args is empty.
func (t Tree) Args(args []string) []string {
	if len(args) == 0 {
		args = t.Config.Cmd
	}
	return append(t.Config.Entrypoint[:len(t.Config.Entrypoint):len(t.Config.Entrypoint)], args...)
}

// Open opens a directory created by Unpack. It returns os.ErrNotExist if there is none.
func Open(dir string) (Tree, error) {
	var stored storedConfig
	data, err := os.ReadFile(filepath.Join(dir, configName))
	if err == nil {
		err = json.Unmarshal(data, &stored)
	}
	if err != nil {
		return Tree{}, fmt.Errorf("open unpacked image: %w", err)
	}
	return Tree{Root: filepath.Join(dir, treeName), Config: stored.Config, LargeIDs: stored.LargeIDs}, nil
}

// partSuffix marks the directory of a tree that is being unpacked or removed.
const partSuffix = ".part"

// Remove deletes an unpacked image, if it exists. A crash never leaves a partial tree that Open
// accepts. The caller must not unpack the image concurrently.
func Remove(dir string) error {
	part := dir + partSuffix
	if err := os.RemoveAll(part); err != nil {
		return err
	}
	if err := os.Rename(dir, part); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.RemoveAll(part)
}

// lockInterval is the polling interval for an image's lock. Each image has its own lock, because a
// hostile image can take hours to unpack.
const lockInterval = 20 * time.Millisecond

// Unpack atomically unpacks an image to dir. If dir already exists, or another caller is unpacking
// to it, Unpack returns that tree. maxBytes limits the unpacked size. The parent of dir must be
// readable only by root, because an image may contain setuid programs. progress, which may be nil, receives the number of bytes
// that have been unpacked.
func Unpack(ctx context.Context, img v1.Image, dir string, maxBytes int64, progress func(int64)) (Tree, error) {
	part := dir + partSuffix
	for {
		if t, err := Open(dir); err == nil {
			return t, nil
		}
		lock, err := tryLockDir(part)
		if err != nil {
			return Tree{}, fmt.Errorf("unpack image: %w", err)
		}
		if lock != nil {
			defer lock.Close()
			return unpackLocked(ctx, img, dir, part, maxBytes, progress)
		}
		if err := backoff.Sleep(ctx, lockInterval); err != nil {
			return Tree{}, fmt.Errorf("wait for concurrent image unpack: %w", err)
		}
	}
}

// tryLockDir creates a directory if necessary and locks it until the returned file is closed. It
// returns nil if another caller holds the lock, or has just renamed or removed the directory.
func tryLockDir(dir string) (*os.File, error) {
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, err
	}
	f, err := os.Open(dir)
	if err == nil {
		if err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
			var locked, current os.FileInfo
			if locked, err = f.Stat(); err == nil {
				current, err = os.Stat(dir)
			}
			if err == nil && os.SameFile(locked, current) {
				return f, nil
			}
		}
		_ = f.Close()
	}
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.EWOULDBLOCK) {
		return nil, nil
	}
	return nil, err
}

// unpackLocked unpacks an image into the temporary directory named by "part", and then renames that
// directory to dir. The caller must have locked the temporary directory.
func unpackLocked(ctx context.Context, img v1.Image, dir, part string, maxBytes int64, progress func(int64)) (Tree, error) {
	if t, err := Open(dir); err == nil {
		return t, os.RemoveAll(part)
	}
	if err := unpackTo(ctx, img, part, maxBytes, progress); err != nil {
		return Tree{}, errors.Join(fmt.Errorf("unpack image: %w", err), os.RemoveAll(part))
	}
	if err := os.Rename(part, dir); err != nil {
		return Tree{}, fmt.Errorf("unpack image: %w", err)
	}
	return Open(dir)
}

func unpackTo(ctx context.Context, img v1.Image, dir string, maxBytes int64, progress func(int64)) error {
	tree := filepath.Join(dir, treeName)
	if err := errors.Join(os.RemoveAll(tree), os.Mkdir(tree, 0o755)); err != nil { // a crash may have left a partial tree
		return err
	}
	about, err := img.ConfigFile()
	if err != nil {
		return fmt.Errorf("damaged image: %w", err)
	}
	layers, err := img.Layers()
	if err != nil {
		return fmt.Errorf("damaged image: %w", err)
	}
	if len(layers) != len(about.RootFS.DiffIDs) {
		return fmt.Errorf("damaged image: %d layers, but the configuration lists %d", len(layers), len(about.RootFS.DiffIDs))
	}
	u, err := newUnpacker(ctx, tree, maxBytes)
	if err != nil {
		return err
	}
	defer u.root.Close()
	if progress != nil {
		u.observer = &byteCounter{report: progress}
	}
	for i, l := range layers {
		if err := u.layer(l, about.RootFS.DiffIDs[i]); err != nil {
			return fmt.Errorf("layer %d of %d: %w", i+1, len(layers), err)
		}
	}
	ids, err := largeIDs(tree, u.largeIDs)
	if err != nil {
		return err
	}
	config, err := json.Marshal(storedConfig{about.Config, ids})
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, configName), config, 0o600)
	}
	if err != nil {
		return err
	}
	// Sync the tree, because it is reused from now on, even after a power failure.
	return filetree.SyncFileSystem(dir)
}

// byteCounter reports the total number of bytes after each write.
type byteCounter struct {
	total  int64
	report func(int64)
}

func (c *byteCounter) Write(p []byte) (int, error) {
	c.total += int64(len(p))
	c.report(c.total)
	return len(p), nil
}
