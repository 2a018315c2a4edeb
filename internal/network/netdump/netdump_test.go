package netdump

import (
	"errors"
	"testing"

	"github.com/vishvananda/netlink"
)

// TestRetry checks that an interrupted dump is retried.
func TestRetry(t *testing.T) {
	tries := 0
	got, err := Retry(func() ([]int, error) {
		if tries++; tries < 3 {
			return []int{1}, netlink.ErrDumpInterrupted
		}
		return []int{1, 2}, nil
	})
	if len(got) != 2 || err != nil {
		t.Errorf("got %v, %v", got, err)
	}
	failed := errors.New("failed")
	tries = 0
	if _, err := Retry(func() ([]int, error) { tries++; return nil, failed }); !errors.Is(err, failed) || tries != 1 {
		t.Errorf("got %v after %d tries", err, tries)
	}
}
