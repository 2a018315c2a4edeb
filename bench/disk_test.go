package bench_test

import (
	"testing"

	"github.com/argon-cluster/argon/test/harness"
)

// BenchmarkDiskOnDebian measures the host-side cost of an app's I/O requests on a Debian kernel,
// first through a loop device and then through the kernel's NBD driver. The results are printed as
// nanoseconds but are really instruction counts.
func BenchmarkDiskOnDebian(b *testing.B) {
	tests := harness.StaticTest(b, "disk.test", "./internal/app/container/disk")
	const measure = "disk.test -test.run - -test.bench . -test.benchtime 200x"
	script := measure + " && insmod /loadable/*-nbd.ko && " + measure
	b.Log(harness.OnDebian(b, script, tests, "mkfs.ext4", "e2fsck", "resize2fs"))
}
