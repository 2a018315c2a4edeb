package image

import (
	"errors"
	"testing"
)

// Spool writes fail when the space for images is exhausted, before the file system is completely
// full.
func TestSpoolRespectsFreeSpace(t *testing.T) {
	s, err := NewStore(Options{Dir: t.TempDir(), Free: func(string) (uint64, uint64, error) { return 0, 1 << 30, nil }})
	if err != nil {
		t.Fatal(err)
	}
	spool, err := s.Spool()
	if err != nil {
		t.Fatal(err)
	}
	defer spool.Close()
	if _, err := spool.Write([]byte("x")); !errors.Is(err, ErrNoSpace) {
		t.Errorf("Write: got %v, want ErrNoSpace", err)
	}
}
