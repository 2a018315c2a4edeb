package disks

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// These tests check only the state that a disk reports. TestBadDisk in package agent covers how the
// cluster reacts to that state.

// simulatedDisk returns a disk without a real device.
func simulatedDisk(t *testing.T, name string) *Disk {
	t.Helper()
	d := newDisk(t.TempDir(), slog.New(slog.DiscardHandler))
	d.entry.Name, d.stat = name, filepath.Join(d.path, "stat")
	d.hardware = hardware{device: "/dev/" + name, model: "ST8000", serial: "ZA1234", slot: "07"}
	return d
}

// watch monitors the disks until the test ends.
func watch(t *testing.T, all ...*Disk) {
	disks := &Disks{changed: make(chan struct{}, 1)}
	for _, d := range all {
		disks.register(d)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() { _ = disks.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		done.Wait()
		synctest.Wait() // Run does not wait for a probe, which creates files.
	})
}

func wantProblem(t *testing.T, d *Disk, want string) {
	t.Helper()
	if s := d.State(); !strings.Contains(s.GetProblem(), want) || record.DiskHealthy(s) != (want == "") {
		t.Errorf("disk %s has problem %q, want %q", d.Name(), s.GetProblem(), want)
	}
}

func TestSlowDiskIsNotUsed(t *testing.T) {
	t.Setenv("PATH", "") // no smartctl
	synctest.Test(t, func(t *testing.T) {
		all := []*Disk{simulatedDisk(t, "d1"), simulatedDisk(t, "d2")}
		watch(t, all...)
		var done [2]time.Duration
		var busy time.Duration
		works := func(each ...time.Duration) {
			for range slowFor/latencyInterval + 3 {
				synctest.Wait()
				busy += latencyInterval
				for i, d := range all {
					done[i] += latencyInterval / each[i]
					if err := os.WriteFile(d.stat, fmt.Appendf(nil, "%d 0 0 0 0 0 0 0 0 %d 0", done[i], busy.Milliseconds()), 0o600); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(latencyInterval)
			}
		}
		works(time.Second, time.Second/2)
		wantProblem(t, all[0], "") // The other disk is slow too.
		works(time.Second, time.Millisecond)
		wantProblem(t, all[0], "slowly")
		wantProblem(t, all[1], "")
	})
}

func TestSMARTWarning(t *testing.T) {
	bin := t.TempDir()
	// Like the real smartctl, the script exits nonzero for a failing disk.
	script := `#!/bin/sh
case "$*" in
*/dev/d1) echo '{"smart_status":{"passed":false}}'; exit 8;;
*) echo '{"smart_status":{"passed":true}}';;
esac
`
	if err := os.WriteFile(filepath.Join(bin, "smartctl"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)
	synctest.Test(t, func(t *testing.T) {
		bad, good := simulatedDisk(t, "d1"), simulatedDisk(t, "d2")
		watch(t, bad, good)
		time.Sleep(2 * probeInterval) // Successful probes do not clear the problem.
		wantProblem(t, bad, "SMART")
		wantProblem(t, good, "")
		if got := record.DescribeDisk(bad.State()); got != "disk d1 (/dev/d1, ST8000, serial ZA1234, slot 07)" {
			t.Errorf("DescribeDisk = %q", got)
		}
	})
}

func TestQuarantineAfterIOError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := simulatedDisk(t, "d1")
		for range 2 { // Each error restarts the quarantine.
			d.RecordIOError()
			time.Sleep(23 * time.Hour)
			d.recordProbe(d.probe())
			wantProblem(t, d, "I/O error")
		}
		time.Sleep(time.Hour)
		wantProblem(t, d, "")
	})
}
