package filetree

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// recordsDir has a record for each installed file. A record is a symlink, because that is written atomically. Its
	// name is the hash of the file's name, and its target is a record in JSON.
	recordsDir = ".argon-copies"
	// maxRecords bounds the work that a hostile directory can cause.
	maxRecords = 4096
	// maxCopyBytes exceeds the size of every Copy.
	maxCopyBytes = 1 << 20
)

// Copy is a file that Install stores in a directory.
type Copy struct {
	// Name is relative to the directory. Missing parent directories are created with the file's owner.
	Name     string
	Data     []byte
	Mode     fs.FileMode
	UID, GID uint32
	// Source identifies the app that provides the file. Several apps can provide one file.
	Source string
}

// record describes an installed file.
type record struct {
	Name, Digest, Source string
	Mode                 fs.FileMode
	UID, GID             uint32
}

// Install stores the files that are new to a directory, or whose Data has changed since the last call. It keeps all other
// changes that were made in the directory, including deletions. If prune is set, it also removes the files that an earlier
// call stored for the same source and this one omits, unless they were changed in the directory. A file that has changed
// on both sides is first saved, and reported in a warning.
//
// Install can be interrupted at any point, and called concurrently with the same files. No symlink can lead out of dir.
func Install(dir string, copies []Copy, prune bool) (warnings []string, _ error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	in := &installer{Root: root}
	if err := in.MkdirAll(recordsDir, 0o755); err != nil {
		return nil, err
	}
	if prune {
		if err := in.prune(copies); err != nil {
			return in.warnings, fmt.Errorf("remove outdated files: %w", err)
		}
	}
	for _, c := range copies {
		if err := in.install(c); err != nil {
			return in.warnings, fmt.Errorf("store %s: %w", c.Name, err)
		}
	}
	return in.warnings, nil
}

type installer struct {
	*os.Root
	warnings []string
}

func digest(data []byte) string { return fmt.Sprintf("%.16x", sha256.Sum256(data)) }

func recordOf(name string) string { return path.Join(recordsDir, digest([]byte(name))) }

// readRecord returns the zero value if there is no valid record.
func (in *installer) readRecord(at string) (r record) {
	target, _ := in.Readlink(at)
	_ = json.Unmarshal([]byte(target), &r)
	return r
}

func (in *installer) prune(copies []Copy) error {
	names, err := Names(in.Root, recordsDir, maxRecords)
	if err != nil {
		return err
	}
	for _, name := range names {
		r := in.readRecord(path.Join(recordsDir, name))
		own := r.Name != "" && slices.ContainsFunc(copies, func(c Copy) bool { return c.Source == r.Source })
		if !own || slices.ContainsFunc(copies, func(c Copy) bool { return c.Name == r.Name }) {
			continue
		}
		outdated := []string{r.Name, recordOf(r.Name)}
		if exists(in.Root, r.Name) && in.digestOf(r.Name) != r.Digest {
			in.warnings = append(in.warnings, r.Name+" was removed at its source, and is kept because the container has changed it")
			outdated = outdated[1:]
		}
		for _, remove := range outdated {
			if err := in.Remove(remove); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return nil
}

func (in *installer) install(c Copy) (err error) {
	had, want := in.readRecord(recordOf(c.Name)), record{c.Name, digest(c.Data), c.Source, c.Mode, c.UID, c.GID}
	switch {
	case had.Digest != want.Digest:
		err = in.store(c, had.Digest)
	case had.Source != want.Source || had == want:
		return nil
	default:
		err = in.setAttributes(c)
	}
	if err != nil {
		return err
	}
	text, err := json.Marshal(want)
	if err != nil {
		return err
	}
	return in.replace(recordOf(c.Name), func(temporary string) error { return in.Symlink(string(text), temporary) })
}

// store replaces a file whose last installed content has the given digest.
func (in *installer) store(c Copy, installed string) error {
	// An empty file may be the mount point of a read-only copy.
	if err := in.saveUnless(c.Name, installed, digest(c.Data), digest(nil)); err != nil {
		return err
	}
	if err := in.makeDirs(path.Dir(c.Name), c); err != nil {
		return err
	}
	return in.replace(c.Name, func(temporary string) error { return in.write(temporary, c) })
}

func (in *installer) setAttributes(c Copy) error {
	if info, err := in.Lstat(c.Name); err != nil || !info.Mode().IsRegular() { // The container has removed or replaced it.
		return nil
	}
	return errors.Join(in.Lchown(c.Name, int(c.UID), int(c.GID)), in.Chmod(c.Name, c.Mode))
}

// saveUnless moves a file to recordsDir, unless it is missing or its content has one of the given digests.
func (in *installer) saveUnless(name string, digests ...string) error {
	if !exists(in.Root, name) || slices.Contains(digests, in.digestOf(name)) {
		return nil
	}
	saved := path.Join(recordsDir, path.Base(name)+"."+strings.ToLower(rand.Text()[:8]))
	err := in.Rename(name, saved)
	if errors.Is(err, fs.ErrNotExist) { // A concurrent call has saved it.
		return nil
	}
	in.warnings = append(in.warnings, fmt.Sprintf("%s has changed at its source, and the container's version is now %s", name, saved))
	return err
}

// digestOf returns the digest of a regular file, or a value that equals no digest.
func (in *installer) digestOf(name string) string {
	if info, err := in.Lstat(name); err != nil || !info.Mode().IsRegular() { // Opening a device can have side effects.
		return "none"
	}
	f, err := in.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return "none"
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxCopyBytes))
	if err != nil {
		return "none"
	}
	return digest(data)
}

func (in *installer) makeDirs(dir string, owner Copy) error {
	if exists(in.Root, dir) {
		return nil
	}
	if err := in.makeDirs(path.Dir(dir), owner); err != nil {
		return err
	}
	if err := in.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return errors.Join(in.Lchown(dir, int(owner.UID), int(owner.GID)), in.syncDir(path.Dir(dir)))
}

// replace calls create to write a temporary file, and durably renames that file to name.
func (in *installer) replace(name string, create func(temporary string) error) error {
	temporary := path.Join(recordsDir, rand.Text())
	defer in.Remove(temporary)
	if err := create(temporary); err != nil {
		return err
	}
	if err := in.Rename(temporary, name); err != nil {
		return err
	}
	return in.syncDir(path.Dir(name))
}

func (in *installer) syncDir(name string) error {
	dir, err := in.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}

func (in *installer) write(name string, c Copy) error {
	f, err := in.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(c.Data)
	return errors.Join(err, f.Chown(int(c.UID), int(c.GID)), f.Chmod(c.Mode), f.Sync(), f.Close())
}
