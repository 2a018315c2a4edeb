package e2e_test

import (
	"testing"

	"github.com/argon-cluster/argon/test/harness"
)

// TestDisksOnDebian tests the package that exposes volumes to apps as block devices. It runs that
// package's tests on a Debian kernel, with and without the nbd module.
func TestDisksOnDebian(t *testing.T) {
	t.Parallel()
	tests := harness.StaticTest(t, "disk.test", "./internal/app/container/disk")
	script := `
disk.test -test.v -test.run Mount &&
insmod /loadable/*-nbd.ko &&
disk.test -test.v -test.run 'Mount|ConnectionLoss|Cut|Trim|Grow'`
	t.Log(harness.OnDebian(t, script, tests, "mkfs.ext4", "e2fsck", "resize2fs"))
}

// TestShimOnDebian checks that a container's shim can be killed at any time when the container's
// volumes are kernel NBD devices. Afterwards, nothing may still be running or writing. It also
// tests the runtime options with Debian's kernel, cgroup v2 and all of root's capabilities.
func TestShimOnDebian(t *testing.T) {
	t.Parallel()
	tests := harness.StaticTest(t, "container.test", "./internal/app/container")
	script := `
truncate -s 400M /disk && mkfs.ext4 -q /disk && mount -o loop /disk /tmp &&
insmod /loadable/*-nbd.ko &&
container.test -test.v -test.run 'ShimKilled|SupervisorKilled|StalledVolume|Option|Isolation|UserNamespace' &&
runc.test -test.v -test.run UserNamespace &&
dmesg | grep -q 'mounted filesystem.*nbd\|nbd.*mounted filesystem'`
	runcTests := harness.StaticTest(t, "runc.test", "./internal/app/container/runc")
	t.Log(harness.OnDebian(t, script, tests, runcTests, "mkfs.ext4", "e2fsck", "resize2fs", "runc", "catatonit"))
}
