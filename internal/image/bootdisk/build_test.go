package bootdisk

import (
	"os"
	"path/filepath"
	"strconv"
	"testing"
)

func TestFilesystemSizeCountsHardLinksOnce(t *testing.T) {
	tree := t.TempDir()
	file := filepath.Join(tree, "file")
	write(t, file, make([]byte, 4*mib))
	for i := range 100 {
		if err := os.Link(file, file+strconv.Itoa(i)); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := filesystemSize(tree); err != nil || got != 70*mib {
		t.Errorf("got %d MiB and %v, want 70 MiB", got/mib, err)
	}
}
