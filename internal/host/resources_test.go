package host

import (
	"os"
	"path/filepath"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestMeminfo(t *testing.T) {
	total, available, err := parseMeminfo([]byte("MemTotal:       1000 kB\nMemFree: 5 kB\nMemAvailable:    400 kB\nHugePages_Total:  0\n"))
	if err != nil || total != 1000<<10 || available != 400<<10 {
		t.Errorf("got %d, %d, %v", total, available, err)
	}
	for _, bad := range []string{"", "MemTotal: x kB", "MemTotal: 99999999999999999999 kB"} {
		if _, _, err := parseMeminfo([]byte(bad)); err == nil {
			t.Errorf("parseMeminfo(%q) succeeded, want an error", bad)
		}
	}
	dir := t.TempDir()
	has, err := FindResources(dir)
	if err != nil {
		t.Fatal(err)
	}
	capacity, used, err := has.Measure()
	if err != nil || capacity.GetCpus() == 0 || capacity.GetMemoryBytes() == 0 || capacity.GetDiskBytes() == 0 ||
		used.GetMemoryBytes() > capacity.GetMemoryBytes() || used.GetDiskBytes() > capacity.GetDiskBytes() {
		t.Errorf("capacity %v, used %v, err %v", capacity, used, err)
	}
	file, largest := filepath.Join(dir, "file"), int64(capacity.GetLargestFileBytes())
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(file, largest); err != nil {
		t.Errorf("truncate to the reported maximum of %d bytes: %v", largest, err)
	}
	if err := os.Truncate(file, largest+1<<20); err == nil {
		t.Errorf("truncate beyond the reported maximum of %d bytes succeeded", largest)
	}
}

func FuzzMeminfo(f *testing.F) {
	f.Add([]byte("MemTotal: 1 kB\nMemAvailable: 2 kB"))
	f.Fuzz(func(_ *testing.T, b []byte) { _, _, _ = parseMeminfo(b) })
}
