package disk_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/app/container/disk"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// craftedVolume returns a volume with an ext4 whose superblock debugfs has edited.
func craftedVolume(t *testing.T, edits ...string) *testVolume {
	t.Helper()
	v := newVolume(t)
	image := filepath.Join(t.TempDir(), "image")
	commands := [][]string{{"mkfs.ext4", "-q", image, "4M"}}
	for _, edit := range edits {
		commands = append(commands, []string{"debugfs", "-w", "-R", "set_super_value " + edit, image})
	}
	for _, c := range commands {
		if out, err := exec.Command(c[0], c[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%q: %v: %s", c, err, out)
		}
	}
	data, err := os.ReadFile(image)
	if err != nil {
		t.Fatal(err)
	}
	client, err := nbdclient.Dial(t.Context(), v.socket, nbdclient.Options{})
	if err != nil {
		t.Fatal(err)
	}
	_, err = client.WriteAt(data, 0)
	if err := errors.Join(err, client.Close()); err != nil {
		t.Fatal(err)
	}
	return v
}

// The crafted superblock asks for errors=continue as a safe substitute for errors=panic. The same
// superblock field selects both.
func TestSuperblockDoesNotChooseOptions(t *testing.T) {
	const noBarrier = "0x100"
	v := craftedVolume(t, "errors 1", "mount_opts nodelalloc", "default_mount_opts "+noBarrier)
	d, at := v.mount(t)
	defer d.Close()
	mounts, err := os.ReadFile("/proc/thread-self/mounts")
	if err != nil {
		t.Fatal(err)
	}
	var options []byte
	for line := range strings.Lines(string(mounts)) {
		if f := strings.Fields(line); f[1] == at {
			options, err = os.ReadFile(filepath.Join("/proc/fs/ext4", filepath.Base(f[0]), "options"))
		}
	}
	for _, want := range []string{"errors=remount-ro", "barrier", "delalloc"} {
		if got := strings.Fields(string(options)); !slices.Contains(got, want) {
			t.Errorf("option %s is missing from %q (read error: %v)", want, got, err)
		}
	}
}

func TestExternalJournalIsRejected(t *testing.T) {
	d, err := disk.Mount(craftedVolume(t, "journal_inum 0", "journal_dev 0xfff0").options(t))
	if err == nil {
		defer d.Close()
	}
	if err == nil || !strings.Contains(err.Error(), "external journal is not supported") {
		t.Errorf("got %v, want an error about the external journal", err)
	}
}

// A file system that has been grown covers the device's last sector, where the marker for an
// unfinished format is kept. File content in that sector must not be mistaken for the marker.
func TestFileContentIsNotTakenForFormatMark(t *testing.T) {
	v := newVolume(t)
	files, image := t.TempDir(), filepath.Join(t.TempDir(), "image")
	write(t, filepath.Join(files, "precious"), []byte("data"))
	if out, err := exec.Command("mkfs.ext4", "-q", "-d", files, image, fmt.Sprintf("%dk", size>>10)).CombinedOutput(); err != nil {
		t.Fatalf("mkfs.ext4: %v: %s", err, out)
	}
	data, err := os.ReadFile(image)
	if err != nil {
		t.Fatal(err)
	}
	copy(data[size-512:], "argon: a file system is being made here")
	client, err := nbdclient.Dial(t.Context(), v.socket, nbdclient.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for off := 0; off < len(data) && err == nil; off += 1 << 20 {
		_, err = client.WriteAt(data[off:off+1<<20], int64(off))
	}
	if err := errors.Join(err, client.Close()); err != nil {
		t.Fatal(err)
	}
	d, at := v.mount(t)
	defer d.Close()
	if _, err := os.Stat(filepath.Join(at, "precious")); err != nil {
		t.Errorf("the volume was formatted: %v", err)
	}
}
