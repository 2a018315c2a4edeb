package cephmount

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// The mount command that ceph-fuse runs gets its arguments, but none of ceph-fuse's descriptors.
func TestMountInheritsNoDescriptors(t *testing.T) {
	const report = "#!/bin/sh\necho \"$*\"\nreadlink /proc/self/fd/3 /proc/self/fd/13 || echo closed\n"
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "mount"), []byte(report), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	device, err := os.Open("/dev/zero")
	if err != nil {
		t.Fatal(err)
	}
	defer device.Close()

	cmd := exec.Command("/bin/sh", "-c", "mount -i -o remount /share")
	cmd.ExtraFiles = []*os.File{0: device, 10: device}
	if cmd.Env, err = wrapMount(t.TempDir()); err != nil {
		t.Fatal(err)
	}
	const want = "-i -o remount /share\nclosed\n"
	if got, err := cmd.CombinedOutput(); err != nil || string(got) != want {
		t.Errorf("mount printed %q and returned %v, want %q", got, err, want)
	}
}
