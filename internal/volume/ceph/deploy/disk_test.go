package deploy_test

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/argon-cluster/argon/internal/volume/ceph/cephtest"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
)

// deviceWith returns a device that has text at an offset.
func deviceWith(t *testing.T, offset int64, text string) string {
	t.Helper()
	path := cephtest.Device(t, deploy.MinDiskBytes)
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.WriteAt([]byte(text), offset)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestCheckDevice(t *testing.T) {
	cephtest.Require(t)
	busy, err := os.OpenFile(deviceWith(t, 0, ""), os.O_EXCL, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	for want, path := range map[string]string{
		"block device":                t.TempDir(),
		"too small":                   cephtest.Device(t, 1<<30),
		"in use":                      busy.Name(),
		"holds data (ceph_bluestore)": deviceWith(t, 0, "bluestore block device"),
		"not zeroed":                  deviceWith(t, 500_000, "raw data"),
	} {
		if _, err := deploy.CheckDevice(t.Context(), path); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

// TestEraseFollowsTheLabel erases a disk whose path has passed to another device, as after a reboot.
func TestEraseFollowsTheLabel(t *testing.T) {
	cephtest.Require(t)
	labeled := func(id string) string { return deviceWith(t, 0, "bluestore block device\n"+id+"\n") }
	disk := deploy.Disk{UUID: uuid.NewString(), Path: labeled(uuid.NewString())}
	renamed := labeled(disk.UUID)
	if err := disk.Erase(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := deploy.CheckDevice(t.Context(), renamed); err != nil {
		t.Errorf("the disk was not erased: %v", err)
	}
	if _, err := deploy.CheckDevice(t.Context(), disk.Path); err == nil {
		t.Error("another device was erased")
	}
}
