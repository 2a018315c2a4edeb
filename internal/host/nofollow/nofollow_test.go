package nofollow_test

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/nofollow"
)

func TestRejectsPlantedFiles(t *testing.T) {
	closed := func(c io.Closer, err error) error {
		if err != nil {
			return err
		}
		return c.Close()
	}
	file := func(path string) error { return os.WriteFile(path, nil, 0o600) }
	socket := func(path string) error {
		l, err := net.Listen("unix", path)
		if err == nil {
			t.Cleanup(func() { _ = l.Close() })
		}
		return err
	}
	for name, op := range map[string]struct{ create, use func(path string) error }{
		"OpenFile":    {file, func(p string) error { return closed(nofollow.OpenFile(p, os.O_RDONLY, 0)) }},
		"Chown":       {file, func(p string) error { return nofollow.Chown(p, os.Getuid(), os.Getgid()) }},
		"Dial":        {socket, func(p string) error { return closed(nofollow.Dial(t.Context(), p)) }},
		"ChmodSocket": {socket, func(p string) error { return nofollow.ChmodSocket(p, 0o666) }},
	} {
		for kind, plant := range map[string]func(target, path string) error{
			"symlink":   os.Symlink,
			"hard link": os.Link,
			"FIFO":      func(_, path string) error { return unix.Mkfifo(path, 0o600) },
		} {
			dir := t.TempDir()
			target, planted := filepath.Join(dir, "target"), filepath.Join(dir, "planted")
			if err := errors.Join(op.create(target), op.use(target), plant(target, planted)); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if err := op.use(planted); !errors.Is(err, nofollow.ErrUnsafe) {
				t.Errorf("%s on a %s: got %v, want ErrUnsafe", name, kind, err)
			}
		}
	}
}
