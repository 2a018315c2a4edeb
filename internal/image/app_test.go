package image

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"testing"
)

// archives packs files as they are, and makes disks of them that begin with a word.
type archives struct{ err error }

func (archives) Pack(path, _ string, w io.Writer) error {
	data, err := os.ReadFile(path)
	if err == nil {
		_, err = w.Write(data)
	}
	return err
}

func (archives) Pull(context.Context, string, io.Writer) error {
	return errors.New("there is no registry")
}

func (a archives) Disk(_ context.Context, archive string, disk *os.File) error {
	data, err := os.ReadFile(archive)
	if err == nil {
		_, err = disk.Write(append([]byte("disk of "), data...))
	}
	return errors.Join(a.err, err)
}

// A disk is made of a program's archive, and only that is kept.
func TestAppDisk(t *testing.T) {
	broken := errors.New("it can't be made")
	for _, want := range []error{nil, broken} {
		s := newStore(t, func(o *Options) { o.Apps = archives{want} })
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
				t.Errorf("an import that failed leaves %v", left)
			}
			continue
		}
		staged.Done()
		data, err := os.ReadFile(s.Path("a"))
		if err != nil || !bytes.HasPrefix(data, []byte("disk of web")) || staged.Size != sector || staged.Format != AppDisk || len(left) != 1 {
			t.Errorf("it is %q, %v, recorded as %+v, beside %v", data, err, staged, left)
		}
	}
}
