package bench_test

import (
	"errors"
	"net/url"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/test/harness"
)

// BenchmarkBadDisk counts the seconds during which a faulty disk cuts the rate of flushed writes to
// less than half. It measures two volumes whose replicas are on the same servers. One volume has a
// replica on the faulty disk, and the other volume uses only healthy disks.
func BenchmarkBadDisk(b *testing.B) {
	const before, after = 3, 15 // seconds
	for name, injectFault := range map[string]func(*harness.Device){
		"slow":  func(d *harness.Device) { d.Delay.Store(int64(time.Second)) },
		"hangs": func(d *harness.Device) { d.Hangs.Store(true) },
		"fails": func(d *harness.Device) { d.Fails.Store(true) },
	} {
		b.Run(name, func(b *testing.B) {
			good, bad := harness.NewDevice(b, 1<<30), harness.NewDevice(b, 1<<30)
			c := harness.Up(b, devcluster.Options{Servers: 2})
			other := startFlushedWrites(b, c, "other")
			c.Argon(c.S(1), "disk", "add", "s1", "--class", "x", "--yes", bad.Path)
			c.Argon(c.S(1), "disk", "add", "s2", "--class", "x", "--yes", good.Path)
			writes := map[string]*atomic.Int64{"s/other": other, "s/own": startFlushedWrites(b, c, "own", "--class", "x")}
			other.Store(0)
			time.Sleep(before * time.Second)
			usual, halved := map[string]int64{}, map[string]float64{}
			for volume, n := range writes {
				usual[volume] = n.Swap(0) / before
			}
			injectFault(bad)
			for range after {
				time.Sleep(time.Second)
				for volume, n := range writes {
					if 2*n.Swap(0) < usual[volume] {
						halved[volume]++
					}
					b.ReportMetric(halved[volume], volume)
				}
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// startFlushedWrites creates a volume, and writes and flushes it through the first server until the
// benchmark ends. It returns the write counter.
func startFlushedWrites(b *testing.B, c *harness.Cluster, name string, flags ...string) *atomic.Int64 {
	c.Argon(c.S(1), append([]string{"volume", "create", name, "--size", "16MiB"}, flags...)...)
	c.Healthy(c.S(1), name)
	uri, _, err := c.Connect(c.S(1), name)
	must(b, err)
	at, err := url.Parse(uri)
	must(b, err)
	disk, err := nbdclient.Dial(b.Context(), at.Query().Get("socket"), nbdclient.Options{})
	must(b, err)
	var done atomic.Int64
	var writer errgroup.Group
	writer.Go(func() (err error) {
		for page := make([]byte, 4096); err == nil && b.Context().Err() == nil; done.Add(1) {
			if _, err = disk.WriteAt(page, 0); err == nil {
				err = disk.Flush()
			}
		}
		return errors.Join(err, disk.Close())
	})
	b.Cleanup(func() { must(b, writer.Wait()) })
	return &done
}
