package e2e_test

import (
	"testing"

	"github.com/argon-cluster/argon/test/harness"
)

// What makes volumes block devices for programs works on the kernel of a Debian, without its module
// nbd and with it.
func TestDisksOnDebian(t *testing.T) {
	t.Parallel()
	tests := harness.StaticTest(t, "disk.test", "./internal/app/container/disk")
	script := `
disk.test -test.v -test.run Mount &&
insmod /loadable/*-nbd.ko &&
disk.test -test.v -test.run 'Mount|Cut|Trim|Grow'`
	t.Log(harness.OnDebian(t, script, tests, "mkfs.ext4", "e2fsck", "resize2fs"))
}

// A keeper whose volumes are the kernel's own NBD devices can be killed at any time, and leaves
// nothing that runs or writes.
func TestKeepersOnDebian(t *testing.T) {
	t.Parallel()
	tests := harness.StaticTest(t, "container.test", "./internal/app/container")
	script := `
truncate -s 400M /disk && mkfs.ext4 -q /disk && mount -o loop /disk /tmp &&
insmod /loadable/*-nbd.ko &&
container.test -test.v -test.run 'KeeperKilled|GuardKilled|VolumeWaits' &&
dmesg | grep -q 'mounted filesystem.*nbd\|nbd.*mounted filesystem'`
	t.Log(harness.OnDebian(t, script, tests, "mkfs.ext4", "e2fsck", "resize2fs", "runc"))
}
