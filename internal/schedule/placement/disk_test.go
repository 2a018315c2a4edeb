package placement

import (
	"slices"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Fully written 10 GiB volumes are placed on a server with two disks.
func TestChoose(t *testing.T) {
	type usage = argonv1.DiskUsage
	disk := func(free, total uint64, busy uint32) *usage {
		return &usage{FreeBytes: free * gib, TotalBytes: total * gib, BusyPercent: busy}
	}
	for name, c := range map[string]struct {
		main, d1 *usage
		promised uint64 // provisioned on d1, in GiB
		want     []string
	}{
		"emptier disk":                   {disk(50, 100, 0), disk(90, 100, 0), 0, []string{"d1"}},
		"compares fractions":             {disk(500, 1000, 0), disk(90, 100, 0), 0, []string{"d1"}},
		"less busy disk":                 {disk(90, 100, 100), disk(80, 100, 0), 0, []string{"d1"}},
		"busy disk with more free space": {disk(50, 100, 0), disk(90, 100, 100), 0, []string{"d1"}},
		"less provisioned disk":          {disk(80, 100, 0), disk(90, 100, 0), 50, []string{"main"}},
		"alternates":                     {disk(85, 100, 0), disk(90, 100, 0), 0, []string{"d1", "main", "d1", "main"}},
		"skips a full disk":              {disk(14, 100, 0), disk(20, 100, 0), 900, []string{"d1"}},
		"counts incoming data":           {disk(20, 100, 0), disk(50, 100, 0), 900, []string{"main", "d1"}},
		"prefers a measured disk":        {nil, disk(20, 100, 100), 0, []string{"d1"}},
	} {
		f := newFixture()
		s := f.server("a", "")
		s.Disks = []*argonv1.Disk{{}, {Name: "d1"}}
		f.volume("thin", c.promised*gib, "a").Replicas[0].Disk = "d1"
		measured := &argonv1.Usage{}
		for name, u := range map[string]*usage{"main": c.main, "d1": c.d1} {
			if u != nil {
				u.Name, measured.Disks = name, append(measured.Disks, u)
			}
		}
		disks := DisksOf(f.now(), s, measured)
		var got []string
		for range c.want {
			got = append(got, disks.Choose(&catalogv1.Volume{SizeBytes: 10 * gib, Epoch: 1}))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
