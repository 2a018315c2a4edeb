package disks

import (
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
	"time"
)

func TestLatencyTracker(t *testing.T) {
	const ms = time.Millisecond
	var p latencyTracker
	now, c := time.Now(), counters{known: true}
	for _, step := range []struct {
		what                 string
		each, fellows, lasts time.Duration
		slow                 bool
	}{
		{"constantly busy", 5 * ms, 0, time.Hour, false},
		{"brief stall", 900 * ms, ms, 20 * time.Second, false},
		{"slow like the other disks", 400 * ms, 300 * ms, 40 * time.Second, false},
		{"slow alone", 900 * ms, ms, slowFor, true},
		{"slowness does not become the baseline", 900 * ms, ms, 24 * time.Hour, true},
		{"briefly fast", 5 * ms, ms, recoverAfter / 2, true},
		{"fast for long enough", 5 * ms, ms, recoverAfter / 2, false},
	} {
		for range step.lasts / latencyInterval {
			now, c.busy, c.completed = now.Add(latencyInterval), c.busy+latencyInterval, c.completed+uint64(latencyInterval/step.each)
			p.observe(now, c, step.fellows)
		}
		if p.slow != step.slow {
			t.Errorf("%s: %+v", step.what, p)
		}
	}
}

func TestGrowth(t *testing.T) {
	var g growth
	for hour, begin := uint64(0), time.Now(); hour <= 80; hour++ {
		got := g.daily(reading{begin.Add(time.Duration(hour) * time.Hour), 1000 * min(hour, 50)})
		if want, ok := map[uint64]uint64{2: 0, 12: 24000, 50: 24000, 80: 0}[hour]; ok && got != want {
			t.Errorf("daily growth after %d hours = %d, want %d", hour, got, want)
		}
	}
}

func TestSMART(t *testing.T) {
	for report, want := range map[string]bool{`{"smart_status":{"passed":false}}`: true, `{"smart_status":{"passed":true}}`: false, `{}`: false, ``: false} {
		if smartFails([]byte(report)) != want {
			t.Errorf("%s: want %v", report, want)
		}
	}
}

func TestHardware(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "sdc")
	err := os.CopyFS(dir, fstest.MapFS{
		"sdc1/partition": {}, "device/model": {Data: []byte("ST8000  \n")}, "device/vpd_pg80": {Data: []byte("\x00\x80\x00\x28 ZA1234")},
		"device/enclosure_device:07": {},
	})
	if got := hardwareOf(filepath.Join(dir, "sdc1")).String(); err != nil || got != "/dev/sdc, ST8000, serial ZA1234, slot 07" {
		t.Errorf("%q, %v", got, err)
	}
}
