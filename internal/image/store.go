package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

const (
	suffix     = ".raw"
	tempPrefix = ".part-"
)

// ErrNoSpace indicates that the image file system is full or would become full.
var ErrNoSpace = errors.New("no space left for the image")

// ErrChecksum indicates that the data does not match the expected checksum.
var ErrChecksum = errors.New("wrong checksum")

// ErrUnpackLimit indicates that an unpacked app image exceeded the limit in the cluster's
// max-unpacked-image setting.
var ErrUnpackLimit = errors.New("that is the cluster's max-unpacked-image setting")

// Options configures a Store.
type Options struct {
	// Dir is the image directory. It is created if it does not exist.
	Dir string
	// Tool is the qemu-img executable. It defaults to "qemu-img" from PATH.
	Tool string
	// HTTP is the client for downloads. The default client connects only to public addresses.
	HTTP *http.Client
	// Free returns the free and total bytes of Dir's file system. It defaults to statfs.
	Free func(dir string) (free, total uint64, err error)
	// Apps builds app images. It may be nil if the store is given only disk images.
	Apps Apps
}

// Store keeps images as sparse files named DIR/<id>.raw. A file with such a name is always complete
// and durable. Store is safe for concurrent use.
type Store struct {
	dir  string
	tool string
	http *http.Client
	free func(dir string) (free, total uint64, err error)

	apps Apps

	mu sync.Mutex
	// staged holds the images that are stored but may not be in the catalog yet. See Staged.
	staged map[string]bool
	// suspect holds the IDs of the images that are damaged or have no checksums.
	suspect sync.Map
}

// NewStore opens an image directory and deletes the temporary files of interrupted imports.
func NewStore(o Options) (*Store, error) {
	s := &Store{dir: o.Dir, tool: cmp.Or(o.Tool, "qemu-img"), http: o.HTTP, free: o.Free, apps: o.Apps, staged: map[string]bool{}}
	if s.http == nil {
		s.http = &http.Client{Transport: fetch.NewTransport(func() fetch.Policy { return fetch.Policy{} })}
	}
	if s.free == nil {
		s.free = diskFree
	}
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return nil, fmt.Errorf("create image directory: %w", err)
	}
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("read image directory: %w", err)
	}
	names := map[string]bool{}
	for _, e := range entries {
		names[e.Name()] = true
	}
	for _, e := range entries {
		if id, ok := strings.CutSuffix(e.Name(), suffix); ok && !names[e.Name()+layer.ImageSumsSuffix] {
			s.MarkSuspect(id)
		}
		extension := filepath.Ext(e.Name())
		image := strings.TrimSuffix(e.Name(), extension)
		staleSums := strings.HasSuffix(image, suffix) && (!names[image] || extension != layer.ImageSumsSuffix)
		if strings.HasPrefix(e.Name(), tempPrefix) || staleSums {
			if err := os.Remove(filepath.Join(s.dir, e.Name())); err != nil {
				return nil, fmt.Errorf("remove file of interrupted import: %w", err)
			}
		}
	}
	return s, nil
}

func diskFree(dir string) (free, total uint64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, fmt.Errorf("get free space of %s: %w", dir, err)
	}
	return st.Bavail * uint64(st.Bsize), st.Blocks * uint64(st.Bsize), nil
}

// path returns an image's path. It rejects IDs that could escape the directory.
func (s *Store) path(id string) (string, error) {
	if id == "" || strings.ContainsAny(id, "/\x00") || strings.HasPrefix(id, ".") {
		return "", fmt.Errorf("image id %q: %w", id, fs.ErrInvalid)
	}
	return s.Path(id), nil
}

// Path returns the path of an image's file, for callers that copy it by name. The file may not
// exist.
func (s *Store) Path(id string) string { return filepath.Join(s.dir, id+suffix) }

// List returns the sorted IDs of the stored images. It omits staged images, which may not be in the
// catalog yet.
func (s *Store) List() ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("read image directory: %w", err)
	}
	var ids []string
	for _, e := range entries {
		id, ok := strings.CutSuffix(e.Name(), suffix)
		if ok && !strings.HasPrefix(id, ".") && !s.staged[id] {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids, nil
}

// Has reports whether a complete image is stored here, including one that is still staged.
func (s *Store) Has(id string) (bool, error) {
	path, err := s.path(id)
	if err != nil {
		return false, err
	}
	switch _, err := os.Stat(path); {
	case err == nil:
		return true, nil
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	default:
		return false, fmt.Errorf("stat image %s: %w", id, err)
	}
}

// Open opens an image for reading. It returns fs.ErrNotExist if the image is not stored here. An
// open image remains readable after it is removed.
func (s *Store) Open(id string) (*os.File, error) {
	path, err := s.path(id)
	if err != nil {
		return nil, err
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open image %s: %w", id, err)
	}
	return f, nil
}

// Remove deletes an image's file. It is not an error if the image does not exist.
func (s *Store) Remove(id string) error {
	path, err := s.path(id)
	if err != nil {
		return err
	}
	for _, name := range []string{path, path + layer.ImageSumsSuffix} {
		if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove image %s: %w", id, err)
		}
	}
	s.suspect.Delete(id)
	return nil
}

// Send calls send for an image's non-zero data, in order and in chunks of at most 1 MiB. data is
// valid only during the call.
func (s *Store) Send(ctx context.Context, id string, send func(off int64, data []byte) error) error {
	f, err := s.Open(id)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return fmt.Errorf("image %s: %w", id, err)
	}
	return sendFile(ctx, f, st.Size(), send)
}

// Parts passes the parts of an image to write, as Send does.
type Parts func(write func(off int64, data []byte) error) error

// Fetch stores an image of the given size. Ranges that no part from the source covers are zero.
// The image becomes visible only
// if its SHA-256 digest matches the hex digest in sum. Fetch calls progress on the calling
// goroutine, with the phases "receiving" and "checking".
func (s *Store) Fetch(ctx context.Context, id string, size int64, sum string, from Parts, progress func(Progress)) error {
	path, err := s.path(id)
	if err != nil {
		return err
	}
	if size <= 0 || size > MaxSize {
		return fmt.Errorf("fetch image %s: invalid size %d", id, size)
	}
	f, err := s.temp()
	if err != nil {
		return err
	}
	defer discard(f)
	if err := s.receive(ctx, f, size, from, func(done int64) { progress(Progress{"receiving", done, size}) }); err != nil {
		return fmt.Errorf("fetch image %s: %w", id, s.wrapNoSpace(err))
	}
	got, err := sumFile(ctx, f, size, func(done int64) { progress(Progress{"checking", done, size}) })
	if err != nil {
		return fmt.Errorf("fetch image %s: %w", id, err)
	}
	if got != sum {
		return fmt.Errorf("fetch image %s: %w: got %s, expected %s", id, ErrChecksum, got, sum)
	}
	if err := s.commit(f, path); err != nil {
		return err
	}
	s.suspect.Delete(id)
	return nil
}

func (s *Store) receive(ctx context.Context, f *os.File, size int64, from Parts, progress func(done int64)) error {
	checkSpace := s.newSpaceCheck()
	err := from(func(off int64, data []byte) error {
		if off < 0 || off > size || int64(len(data)) > size-off {
			return errors.New("received data beyond the end of the image")
		}
		// A part can allocate an additional block at each end.
		if err := checkSpace(len(data) + 2*os.Getpagesize()); err != nil {
			return err
		}
		if _, err := f.WriteAt(data, off); err != nil {
			return err
		}
		progress(off + int64(len(data)))
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	return f.Truncate(size)
}

func (s *Store) temp() (*os.File, error) {
	f, err := os.CreateTemp(s.dir, tempPrefix)
	if err != nil {
		return nil, fmt.Errorf("create temporary image file: %w", s.wrapNoSpace(err))
	}
	return f, nil
}

// discard closes and removes a temporary file. A file that has already been committed is only
// closed.
func discard(f *os.File) {
	_ = f.Close()
	_ = os.Remove(f.Name())
}

// commit makes a temporary file durable under its final name.
func (s *Store) commit(f *os.File, path string) error {
	if err := f.Sync(); err != nil {
		return fmt.Errorf("sync image file: %w", s.wrapNoSpace(err))
	}
	if err := s.writeSums(f.Name(), path); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return fmt.Errorf("rename image file: %w", err)
	}
	d, err := os.Open(s.dir)
	if err != nil {
		return fmt.Errorf("open image directory: %w", err)
	}
	defer d.Close()
	if err := d.Sync(); err != nil {
		return fmt.Errorf("sync image directory: %w", err)
	}
	return nil
}

// wrapNoSpace converts ENOSPC and EDQUOT to ErrNoSpace.
func (s *Store) wrapNoSpace(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return s.noSpace()
	}
	return err
}
