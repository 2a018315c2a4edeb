package host

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestNextBallastStep(t *testing.T) {
	const size = 48 << 20
	for name, tt := range map[string]struct {
		short bool
		free  uint64
		want  ballastStep
	}{
		"plenty of space":                 {false, 1 << 30, ballastUnchanged},
		"low on space":                    {false, size / 2, ballastUnchanged},
		"full":                            {false, size/3 - 1, ballastRelease},
		"no free blocks":                  {false, 0, ballastRelease},
		"still full":                      {true, 0, ballastUnchanged},
		"only the released space is free": {true, size, ballastUnchanged},
		"only the reserve is free":        {true, ReservedBytes + size, ballastUnchanged},
		"space recovered":                 {true, 3 * size, ballastCreate},
	} {
		if got := nextBallastStep(tt.short, tt.free, size); got != tt.want {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
	if size/releaseDivisor+size > ReservedBytes {
		t.Error("volumes could consume the released ballast")
	}
}

// TestBallast fills a real file system completely and then empties it.
func TestBallast(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("requires root to mount a file system")
	}
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=64m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, 0) })
	b, err := OpenBallast(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	is := func(what string, short bool, atLeast uint64) {
		t.Helper()
		if err := b.Check(); err != nil {
			t.Fatal(err)
		}
		free, _, err := DiskSpace(dir)
		if err != nil || free < atLeast || b.Full() != short || (b.Problem() != "") != short {
			t.Errorf("%s: free=%d, full=%v, problem=%q, err=%v", what, free, b.Full(), b.Problem(), err)
		}
	}
	is("initial", false, 0)
	free, _, _ := DiskSpace(dir)
	if want := uint64(64<<20 - 4<<20); free != want {
		t.Errorf("%d free, want %d", free, want)
	}
	filler := filepath.Join(dir, "filler")
	f, err := os.Create(filler)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := unix.Fallocate(int(f.Fd()), 0, 0, int64(free)); err != nil {
		t.Fatal(err)
	}
	is("full", true, b.size)
	again, err := OpenBallast(dir, slog.New(slog.DiscardHandler))
	if err != nil || !again.Full() {
		t.Errorf("after restart: full=%v, err=%v", again.Full(), err)
	}
	if err := f.Truncate(1 << 20); err != nil {
		t.Fatal(err)
	}
	is("emptied", false, 0)
	if st, err := os.Stat(b.path()); err != nil || uint64(st.Size()) != b.size {
		t.Errorf("ballast file was not recreated: %v", err)
	}
}
