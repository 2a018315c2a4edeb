package bench_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// load describes a fio workload.
type load struct {
	name  string
	rw    string
	block string
	depth int
	// The more field holds extra fio arguments. If the cold field is set, the page cache is dropped
	// before the run. If the warm field is set, the whole target is read first.
	more       []string
	cold, warm bool
	// background is a workload that runs concurrently.
	background *load
}

// target is a disk that fio can measure.
type target struct {
	name string
	args []string
	// drive is the target's name in QEMU's -drive option.
	drive string
	// pids returns the processes that serve the target.
	pids       func() []int
	disconnect func()
	// guest is the guest to which the target is attached, or nil if fio runs on the host.
	guest *guest
}

// result holds the results of one fio run. Latencies are in microseconds and exclude submission
// time. The exception is p50Total, which includes it, because a virtual disk does much of its work
// during submission. cpu is the CPU time of fio and of the processes that serve the target, in
// seconds per 10,000 operations.
type result struct{ iops, p50, p50Total, p99, longest, cpu float64 }

func compareIOPS(a, b result) int { return cmp.Compare(a.iops, b.iops) }

// median returns the run with the median IOPS.
func median(all []result) result {
	sorted := slices.SortedFunc(slices.Values(all), compareIOPS)
	return sorted[len(sorted)/2]
}

// quartiles returns the quartiles of the per-round ratios between two series of results. Each ratio
// is a metric from the ours slice divided by the same metric from the theirs slice. The speed of a
// shared host varies within seconds. Many short rounds are therefore more reliable than a few long
// ones, and per-round ratios are more reliable than a ratio of medians.
func quartiles(ours, theirs []result, figure func(result) float64) [3]float64 {
	var ratios []float64
	for i := range ours {
		ratios = append(ratios, figure(ours[i])/figure(theirs[i]))
	}
	return [3]float64{quantile(ratios, 0.25), quantile(ratios, 0.5), quantile(ratios, 0.75)}
}

func needFio(b *testing.B) {
	b.Helper()
	if missing := missingPrograms("fio"); len(missing) > 0 {
		b.Skip("needs fio")
	}
}

// fill writes the whole target once.
func (t target) fill(b *testing.B) {
	b.Helper()
	fio(b, load{rw: "write", block: "1m", depth: 8, more: singlePass}, t, 0)
}

// job returns the fio arguments for a load.
func (l load) job(t target, long time.Duration) []string {
	args := slices.Concat([]string{
		"--name=" + l.rw, "--new_group", "--rw=" + l.rw, "--bs=" + l.block, fmt.Sprintf("--iodepth=%d", l.depth),
		fmt.Sprintf("--size=%dm", *volumeMiB), "--time_based", fmt.Sprintf("--runtime=%dms", long.Milliseconds()), "--randrepeat=0",
		"--lat_percentiles=1",
	}, l.more, t.args)
	if l.background != nil {
		return append(args, l.background.job(t, long)...)
	}
	return args
}

// run runs fio and returns its report and CPU time.
func (t target) run(b *testing.B, jobs []string) ([]byte, time.Duration) {
	b.Helper()
	args := append([]string{"--output-format=json", "--eta=never"}, jobs...)
	if t.guest != nil {
		before := cpuTime(b, t.guest.pid)
		return t.guest.run(b, "fio "+strings.Join(args, " ")), cpuTime(b, t.guest.pid) - before
	}
	cmd := exec.Command("fio", args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	must(b, err)
	return out, cmd.ProcessState.SystemTime() + cmd.ProcessState.UserTime()
}

func fio(b *testing.B, l load, t target, long time.Duration) result {
	b.Helper()
	unix.Sync() // flush the previous run's writes
	if l.cold {
		must(b, os.WriteFile("/proc/sys/vm/drop_caches", []byte("1"), 0))
	}
	if l.warm {
		t.run(b, load{rw: "read", block: "1m", depth: 8, more: singlePass}.job(t, 0))
	}
	before := cpuOf(b, t)
	out, own := t.run(b, l.job(t, long))
	flushed := time.Now()
	unix.Sync()
	flush := time.Since(flushed)
	used := cpuOf(b, t) - before + own
	type latency struct {
		Max        float64            `json:"max"`
		Percentile map[string]float64 `json:"percentile"`
	}
	type side struct {
		IOPS  float64 `json:"iops"`
		Ops   float64 `json:"total_ios"`
		Lat   latency `json:"clat_ns"`
		Whole latency `json:"lat_ns"`
	}
	var report struct {
		Jobs []struct {
			Read  side `json:"read"`
			Write side `json:"write"`
		} `json:"jobs"`
	}
	must(b, json.Unmarshal(out[bytes.IndexByte(out, '{'):], &report))
	s := report.Jobs[0].Read
	if strings.Contains(l.rw, "write") {
		s = report.Jobs[0].Write
	}
	if s.Ops == 0 {
		b.Fatalf("fio performed no I/O:\n%s", out)
	}
	if l.rw == "write" { // sequential writes count only once they are on disk
		s.IOPS = s.Ops / (s.Ops/s.IOPS + flush.Seconds())
	}
	return result{
		iops: s.IOPS, p50: s.Lat.Percentile["50.000000"] / 1000, p99: s.Lat.Percentile["99.000000"] / 1000,
		p50Total: s.Whole.Percentile["50.000000"] / 1000, longest: s.Lat.Max / 1000, cpu: used.Seconds() * 10000 / s.Ops,
	}
}

func cpuOf(b *testing.B, t target) time.Duration {
	b.Helper()
	var sum time.Duration
	for _, pid := range t.pids() {
		sum += cpuTime(b, pid)
	}
	return sum
}
