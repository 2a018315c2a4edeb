// Package filetree implements a backup backend that stores each object as a file. Packages directory
// and sftp provide the file systems.
package filetree

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/retry"
)

// FS is a file system. Names are relative to the repository's directory, which is ".". Stat and SyncDir
// also accept "..".
type FS interface {
	// WriteFile creates a file and syncs its content.
	WriteFile(name string, data []byte) error
	Open(name string) (File, error)
	Stat(name string) (fs.FileInfo, error)
	ReadDir(name string) ([]fs.FileInfo, error)
	Mkdir(name string) error
	// Rename fails if the new name exists.
	Rename(from, to string) error
	Remove(name string) error
	SyncDir(name string) error
}

// File is a file that is open for reading.
type File interface {
	fs.File
	io.ReaderAt
}

// Connector provides access to a file system. It is safe for concurrent use.
type Connector interface {
	// With calls request with a file system that is valid until request returns.
	With(ctx context.Context, request func(FS) error) error
	io.Closer
}

const (
	// configName is the first object of a repository. No other object creates the directory.
	configName = "config"
	// maxDepth stops the listing of a hostile server's endless tree.
	maxDepth = 8
)

var errMissing = retry.Permanent(errors.New("the repository's directory is missing or empty; check that its file system is mounted"))

type tree struct {
	Connector
	// populated is set once the directory is known to hold a repository.
	populated atomic.Bool
}

// Open returns a backend that owns c. The directory or its parent must exist.
func Open(ctx context.Context, c Connector) (backend.Backend, error) {
	err := c.With(ctx, func(f FS) error {
		info, err := f.Stat(".")
		if errors.Is(err, fs.ErrNotExist) {
			info, err = f.Stat("..")
		}
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return errors.New("neither the directory nor its parent exists; check that the file system is mounted")
		case err == nil && !info.IsDir():
			return errors.New("not a directory")
		}
		return err
	})
	if err != nil {
		_ = c.Close()
		return nil, err
	}
	return &tree{Connector: c}, nil
}

// do runs a request. It returns fs.ErrNotExist only if the repository is still there, because an
// unmounted file system must not look like lost chunks, or like a repository without backups.
func (t *tree) do(ctx context.Context, verb, name string, request func(FS) error) error {
	err := t.With(ctx, func(f FS) error {
		err := request(f)
		if errors.Is(err, fs.ErrNotExist) {
			return cmp.Or(t.checkMounted(f), err)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("%s %s: %w", verb, name, err)
	}
	if name == configName {
		t.populated.Store(true)
	}
	return nil
}

func (t *tree) checkMounted(f FS) error {
	if !t.populated.Load() {
		return nil
	}
	for _, name := range []string{configName, backend.TempDir} {
		if _, err := f.Stat(name); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return errMissing
}

func (t *tree) Put(ctx context.Context, name string, data []byte) error {
	return t.do(ctx, "write", name, func(f FS) error {
		if name == configName {
			if err := mkdir(f, "."); err != nil {
				return err
			}
		}
		temp := path.Join(backend.TempDir, rand.Text())
		err := t.inDir(f, backend.TempDir, func() error { return f.WriteFile(temp, data) })
		if err = cmp.Or(err, ctx.Err()); err == nil {
			err = t.inDir(f, path.Dir(name), func() error { return f.Rename(temp, name) })
		}
		if err != nil {
			_ = f.Remove(temp) // A prune deletes leftovers.
			// SFTP has no error code for an existing name.
			if info, statErr := f.Stat(name); statErr != nil || !info.Mode().IsRegular() {
				return err
			}
		}
		return f.SyncDir(path.Dir(name))
	})
}

// inDir calls create, which adds an entry to dir. If dir is missing, inDir creates it and tries again.
func (t *tree) inDir(f FS, dir string, create func() error) error {
	if err := create(); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if dir == "." {
		return errMissing
	}
	if err := t.checkMounted(f); err != nil {
		return err
	}
	if err := t.inDir(f, path.Dir(dir), func() error { return mkdir(f, dir) }); err != nil {
		return err
	}
	return create()
}

// mkdir durably creates a directory, unless it exists.
func mkdir(f FS, name string) error {
	err := f.Mkdir(name)
	if err == nil {
		return f.SyncDir(path.Join(name, ".."))
	}
	if _, statErr := f.Stat(name); statErr == nil {
		return nil
	}
	return err
}

func (t *tree) Get(ctx context.Context, name string, limit int, buf []byte) (data []byte, err error) {
	err = t.do(ctx, "read", name, func(f FS) error {
		file, err := f.Open(name)
		if err != nil {
			return err
		}
		defer file.Close()
		info, err := regular(file.Stat())
		if err != nil {
			return err
		}
		if uint64(info.Size()) > uint64(limit) {
			return backend.ErrTooLarge
		}
		data = slices.Grow(buf[:0], int(info.Size()))[:info.Size()]
		if n, err := file.ReadAt(data, 0); n < len(data) {
			return fmt.Errorf("got %d of %d bytes: %v", n, len(data), err) // Callers must not see io.EOF.
		}
		return nil
	})
	return data, err
}

// regular filters the result of a Stat call: only regular files are objects.
func regular(info fs.FileInfo, err error) (fs.FileInfo, error) {
	if err == nil && !info.Mode().IsRegular() {
		return nil, fs.ErrNotExist
	}
	return info, err
}

func object(name string, info fs.FileInfo) backend.Object {
	return backend.Object{Name: name, Size: info.Size(), Modified: info.ModTime()}
}

func (t *tree) Stat(ctx context.Context, name string) (o backend.Object, err error) {
	err = t.do(ctx, "stat", name, func(f FS) error {
		info, err := regular(f.Stat(name))
		if err == nil {
			o = object(name, info)
		}
		return err
	})
	return o, err
}

func (t *tree) List(ctx context.Context, dir string, found func(backend.Object) error) error {
	var entries []fs.FileInfo
	err := t.do(ctx, "list", dir, func(f FS) (err error) {
		entries, err = f.ReadDir(dir)
		return err
	})
	if err != nil {
		return ignoreMissing(err)
	}
	slices.SortFunc(entries, func(a, b fs.FileInfo) int { return cmp.Compare(a.Name(), b.Name()) })
	for _, entry := range entries {
		switch name := dir + "/" + entry.Name(); {
		case backend.IsForeign(name):
		case entry.Mode().IsRegular():
			err = found(object(name, entry))
		case entry.IsDir() && strings.Count(name, "/") < maxDepth:
			err = t.List(ctx, name, found)
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

func (t *tree) Delete(ctx context.Context, name string) error {
	return ignoreMissing(t.do(ctx, "delete", name, func(f FS) error {
		if err := f.Remove(name); err != nil {
			return err
		}
		return f.SyncDir(path.Dir(name)) // B2: a crash must not bring back a manifest without its chunks.
	}))
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
