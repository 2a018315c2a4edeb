package devcluster

import (
	"context"
	"errors"
	"os"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"
)

func TestUnmountWaitsForOpenFiles(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	held, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()

	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Unmount(canceled, dir); !errors.Is(err, unix.EBUSY) {
		t.Fatalf("Unmount with a file that stays open = %v, want EBUSY", err)
	}

	synctest.Test(t, func(t *testing.T) {
		done := make(chan error, 1)
		go func() { done <- Unmount(t.Context(), dir) }()
		synctest.Wait() // The first attempt has failed.
		held.Close()
		if err := <-done; err != nil {
			t.Errorf("Unmount with a file that is closed later: %v", err)
		}
	})
}
