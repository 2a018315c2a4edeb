package image

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// fakeApps packs files unchanged and builds disks by prefixing the archive with a marker.
type fakeApps struct {
	Apps
	err error
}

func (fakeApps) Pack(path, _ string, wanted []argonv1.Architecture, w io.Writer) (AppInfo, error) {
	data, err := os.ReadFile(path)
	if err == nil {
		_, err = w.Write(data)
	}
	return AppInfo{Architectures: wanted}, err
}

func (a fakeApps) RestoreRoot(context.Context, io.Reader, Root, *os.File) ([]string, error) {
	return nil, a.err
}

func (a fakeApps) Disk(_ context.Context, _ Format, archive string, disk *os.File) error {
	data, err := os.ReadFile(archive)
	if err == nil {
		_, err = disk.Write(append([]byte("disk of "), data...))
	}
	return errors.Join(a.err, err)
}

// An app disk is built from the app's archive, and only the disk is stored.
func TestAppDisk(t *testing.T) {
	broken := errors.New("disk build failed")
	for _, want := range []error{nil, broken} {
		s := newStore(t, func(o *Options) { o.Apps = fakeApps{err: want} })
		staged, err := s.Import(t.Context(), "a", Request{Data: bytes.NewReader([]byte("web")), Format: AppDisk}, func(Progress) {})
		if !errors.Is(err, want) {
			t.Fatalf("got %v, want %v", err, want)
		}
		left, err := os.ReadDir(s.dir)
		if err != nil {
			t.Fatal(err)
		}
		if want != nil {
			if len(left) > 0 {
				t.Errorf("failed import left files behind: %v", left)
			}
			continue
		}
		staged.Done()
		data, err := os.ReadFile(s.Path("a"))
		if err != nil || !bytes.HasPrefix(data, []byte("disk of web")) || staged.Size != sector || staged.Format != AppDisk || len(left) != 2 {
			t.Errorf("stored image is %q (error %v), staged as %+v, directory has %v", data, err, staged, left)
		}
	}
}

// An import fails without a panic if the disk's temporary file cannot be created.
func TestAppDiskWithoutTemporaryFile(t *testing.T) {
	s := newStore(t, func(o *Options) { o.Apps = fakeApps{} })
	removeDir := func(p Progress) {
		if p.Phase == "converting" {
			if err := os.RemoveAll(s.dir); err != nil {
				t.Error(err)
			}
		}
	}
	request := Request{Data: bytes.NewReader([]byte("web")), Format: AppDisk}
	if _, err := s.Import(t.Context(), "a", request, removeDir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Import returned %v, want %v", err, os.ErrNotExist)
	}
}
