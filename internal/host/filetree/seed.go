package filetree

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"
)

// Seeding uses these names in the target directory. Renaming partialDir to completeDir is the
// commit point: after a crash, a partial copy is discarded, and a complete one is moved into place.
const (
	lockFile    = ".argon-seed.lock"
	partialDir  = ".argon-seed.partial"
	completeDir = ".argon-seed.complete"
)

const lostAndFound = "lost+found"

// isReserved reports whether a directory entry is bookkeeping rather than content.
func isReserved(name string) bool {
	return name == lockFile || name == partialDir || name == completeDir
}

// Volume describes how a mounted volume or share is prepared for a container.
type Volume struct {
	// Dir is the mount point of the volume's root.
	Dir string
	// SubPath is the directory in the volume that the container sees. Empty means the root.
	SubPath string
	// Image is the directory that the volume hides in the container's image, or nil.
	Image *os.Root
	// NoCopy leaves out the files in Image. Only the owner and mode are copied.
	NoCopy bool
	// UID and GID own a newly created SubPath if Image is nil.
	UID, GID int
}

// Open opens the directory that the container sees. A symlink cannot lead out of the volume.
func (v Volume) Open() (*os.File, error) {
	return OpenIn(v.Dir, cmp.Or(v.SubPath, "."), os.O_RDONLY|unix.O_DIRECTORY)
}

// Prepare creates the sub-path, and seeds the directory from the image if the directory is empty,
// as Docker does. It can be interrupted at any point, and called concurrently by the clients of a
// share.
func (v Volume) Prepare() error {
	// Databases refuse a directory with lost+found. This fails if fsck has put files there.
	_ = unix.Rmdir(path.Join(v.Dir, lostAndFound))
	dir, err := v.openRoot()
	if errors.Is(err, fs.ErrNotExist) {
		dir, err = v.createSubPath()
	}
	if err != nil {
		return fmt.Errorf("prepare sub-path %q: %w", v.SubPath, err)
	}
	defer dir.Close()
	if v.Image == nil {
		return nil
	}
	if err := (copier{v.Image, dir, map[uint64]string{}}).seed(v.NoCopy); err != nil {
		return fmt.Errorf("copy the image's files to the volume: %w", err)
	}
	return nil
}

// IsNew reports whether the volume has no content yet, or its seeding was interrupted.
func (v Volume) IsNew() (bool, error) {
	dir, err := v.openRoot()
	if errors.Is(err, fs.ErrNotExist) {
		dir, err = os.OpenRoot(v.Dir)
	}
	if err != nil {
		return false, err
	}
	defer dir.Close()
	return needsSeed(dir)
}

func (v Volume) openRoot() (*os.Root, error) {
	dir, err := v.Open()
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	return os.OpenRoot(PathOf(dir))
}

func (v Volume) createSubPath() (*os.Root, error) {
	root, err := os.OpenRoot(v.Dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	if err := root.MkdirAll(v.SubPath, 0o755); err != nil {
		return nil, err
	}
	if err := root.Lchown(v.SubPath, v.UID, v.GID); err != nil {
		return nil, err
	}
	return v.openRoot()
}

// SeedWith fills an empty directory all or nothing, and reports whether it was empty. create must durably create the
// tree at the given path. Calls for one directory must not overlap.
func SeedWith(dir string, create func(path string) error) (seeded bool, _ error) {
	to, err := os.OpenRoot(dir)
	if err != nil {
		return false, err
	}
	defer to.Close()
	if needed, err := needsSeed(to); err != nil || !needed {
		return false, err
	}
	if !exists(to, completeDir) {
		if err := stageWith(to, func() error { return create(path.Join(dir, partialDir)) }); err != nil {
			return false, err
		}
	}
	from, err := to.OpenRoot(completeDir)
	if err != nil {
		return false, err
	}
	defer from.Close()
	return true, copier{from: from, to: to}.publish()
}

// needsSeed reports whether a directory is empty, or holds a copy that is not yet in place.
func needsSeed(dir *os.Root) (bool, error) {
	names, err := Names(dir, ".", 5) // more than the names that are ignored
	hasContent := slices.ContainsFunc(names, func(name string) bool { return !isReserved(name) && name != lostAndFound })
	// Check completeDir second: another client may be moving its entries out.
	return !hasContent || exists(dir, completeDir), err
}

func exists(dir *os.Root, name string) bool {
	_, err := dir.Lstat(name)
	return err == nil
}

func (c copier) seed(attrsOnly bool) error {
	needed, err := needsSeed(c.to)
	if err != nil {
		return err
	}
	if !needed {
		return c.removeLock() // a crash may have left it behind
	}
	if empty, err := needsSeed(c.from); err != nil {
		return err
	} else if (empty || attrsOnly) && !exists(c.to, completeDir) {
		return c.copyAttrs(".", ".")
	}
	lock, err := c.to.OpenFile(lockFile, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	err = errors.Join(c.seedLocked(lock), lock.Close())
	if err != nil {
		return err
	}
	return c.removeLock()
}

func (c copier) removeLock() error {
	if !exists(c.to, lockFile) {
		return nil
	}
	return c.to.RemoveAll(lockFile)
}

func (c copier) seedLocked(lock *os.File) error {
	// On NFS, locking fails if another client has finished and removed the file.
	lockErr := unix.Flock(int(lock.Fd()), unix.LOCK_EX)
	if needed, err := needsSeed(c.to); err != nil || !needed {
		return err
	}
	if lockErr != nil {
		return fmt.Errorf("lock %s: %w", lockFile, lockErr)
	}
	if !exists(c.to, completeDir) {
		if err := stageWith(c.to, func() error { return c.copyDurably(lock) }); err != nil {
			return err
		}
	}
	return c.publish()
}

// stageWith lets fill write to an empty partialDir, and then commits the result.
func stageWith(dir *os.Root, fill func() error) error {
	if err := errors.Join(dir.RemoveAll(partialDir), dir.Mkdir(partialDir, 0o700)); err != nil {
		return err
	}
	if err := fill(); err != nil {
		return errors.Join(err, dir.RemoveAll(partialDir))
	}
	return dir.Rename(partialDir, completeDir)
}

// copyDurably copies the tree to partialDir. file is any file on the same file system.
func (c copier) copyDurably(file *os.File) error {
	if err := c.copyEntries(".", partialDir); err != nil {
		return err
	}
	if err := unix.Syncfs(int(file.Fd())); err != nil {
		return fmt.Errorf("sync: %w", err)
	}
	return nil
}

// publish moves the entries of completeDir into place. It never replaces an existing entry.
func (c copier) publish() error {
	names, err := Names(c.to, completeDir, 0)
	if err != nil {
		return err
	}
	for _, name := range names {
		if exists(c.to, name) {
			continue
		}
		if err := c.to.Rename(path.Join(completeDir, name), name); err != nil {
			return err
		}
	}
	if err := c.copyAttrs(".", "."); err != nil {
		return err
	}
	return c.to.RemoveAll(completeDir)
}
