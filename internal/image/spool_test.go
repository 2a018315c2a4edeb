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

// A part of one byte allocates a whole block.
func TestFetchOfTinyPartsNoticesAFullDisk(t *testing.T) {
	free := uint64(1 << 30)
	s, err := NewStore(Options{Dir: t.TempDir(), Free: func(string) (uint64, uint64, error) { return free, 1 << 30, nil }})
	if err != nil {
		t.Fatal(err)
	}
	const size = 2 * spaceCheckInterval
	err = s.Fetch(t.Context(), "image", size, "", func(write func(int64, []byte) error) (err error) {
		for off := int64(0); off < size && err == nil; off, free = off+4096, 0 {
			err = write(off, []byte{1})
		}
		return err
	}, func(Progress) {})
	if !errors.Is(err, ErrNoSpace) {
		t.Errorf("got %v, want %v", err, ErrNoSpace)
	}
}
