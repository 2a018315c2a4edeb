package rootfs_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/app/container/rootfs"
)

func TestLoadRefusesTruncatedFiles(t *testing.T) {
	// Use busybox instead of the test binary, which may be dynamically linked. Load would reject
	// such a binary before it checks for truncation.
	busybox, err := exec.LookPath("busybox")
	if err != nil {
		t.Skip("needs busybox from the busybox-static package")
	}
	program, err := os.ReadFile(busybox)
	if err != nil {
		t.Fatal(err)
	}
	clear(program[40:48]) // e_shoff, e_shnum and e_shstrndx: no section headers, as after sstrip or UPX
	clear(program[60:64])
	archive := tarOf(t, entry{"zeros", strings.Repeat("\x00", 1024)}, entry{"lost", "data"})
	for want, data := range map[string][]byte{
		"truncated":            program[:len(program)/2],
		"archive is truncated": archive[:512+1024],
	} {
		path := filepath.Join(t.TempDir(), "image")
		if err := os.WriteFile(path, data, 0o700); err != nil {
			t.Fatal(err)
		}
		if _, err := rootfs.Load(path, rootfs.LoadOptions{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
