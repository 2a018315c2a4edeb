package bench_test

import (
	"testing"

	"github.com/argon-cluster/argon/test/harness"
)

// What a program's requests cost the host, on the kernel of a Debian: first by a loop device, then by
// the kernel's NBD. Its nanoseconds are instructions.
func BenchmarkDiskOnDebian(b *testing.B) {
	tests := harness.StaticTest(b, "disk.test", "./internal/app/container/disk")
	const measure = "disk.test -test.run - -test.bench . -test.benchtime 200x"
	script := measure + " && insmod /loadable/*-nbd.ko && " + measure
	b.Log(harness.OnDebian(b, script, tests, "mkfs.ext4", "e2fsck", "resize2fs"))
}
