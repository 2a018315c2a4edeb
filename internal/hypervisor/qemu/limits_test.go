package qemu

import (
	"testing"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// QEMU and the runner apply the guest's limits at start and after each change, and the disk keeps
// working throughout.
func TestLimits(t *testing.T) {
	w := newFixture(t)
	w.spec.Limits = hypervisor.Limits{CPUPercent: 50, CPUWeight: 10, DiskIOPS: 500, DiskBytesPerSecond: 1 << 20}
	g := w.start()
	if want := (cgroup.Limits{CPUPercent: 50, CPUWeight: 10, MemoryBytes: uint64(w.spec.MemoryBytes + hypervisor.Overhead(1, w.spec.MemoryBytes, hypervisor.TCG))}); w.runner.limits != want {
		t.Errorf("started with %+v, want %+v", w.runner.limits, want)
	}
	disks := func() (iops, bps uint64) {
		t.Helper()
		var l struct {
			IOPS uint64 `json:"iops-total"`
			BPS  uint64 `json:"bps-total"`
		}
		if err := g.monitor.executeWith(t.Context(), "qom-get", map[string]string{"path": "/objects/" + throttleID, "property": "limits"}, &l); err != nil {
			t.Fatal(err)
		}
		return l.IOPS, l.BPS
	}
	if iops, bps := disks(); iops != 500 || bps != 1<<20 {
		t.Errorf("unexpected initial disk limits: %d IOPS, %d bytes/s", iops, bps)
	}
	c := openConsole(t, g)
	c.expect("booted")
	for _, s := range []hypervisor.Limits{{CPUPercent: 150, DiskIOPS: 10}, {CPUWeight: 200, DiskBytesPerSecond: 5 << 20}, {}} {
		if err := g.SetLimits(t.Context(), s); err != nil {
			t.Fatal(err)
		}
		if iops, bps := disks(); iops != s.DiskIOPS || bps != s.DiskBytesPerSecond {
			t.Errorf("disk limits are %d IOPS, %d bytes/s, want %+v", iops, bps, s)
		}
		if want := (cgroup.Limits{CPUPercent: s.CPUPercent, CPUWeight: s.CPUWeight}); w.runner.limits != want {
			t.Errorf("CPU limits are %+v, want %+v", w.runner.limits, want)
		}
		c.send("w")
		c.expect("W")
	}
}
