package disk

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/output"
)

func TestDiskColumns(t *testing.T) {
	for want, daily := range map[string]uint64{"9d": 3 << 30, "0d": 50 << 30, "-": 0} {
		d := &argonv1.DiskView{Usage: &argonv1.DiskUsage{FreeBytes: 28 << 30, TotalBytes: 100 << 30, DailyBytes: daily}, Replicas: 5, VolumesLostOnFailure: []string{"a", "b"}}
		var out strings.Builder
		err := output.WriteFields(output.NewSheet(&out), d, Columns[6:])
		if got := strings.Join(strings.Fields(out.String()), " "); err != nil || got != "full in "+want+" replicas 5 at risk 2" {
			t.Errorf("growth of %d bytes per day: %q, %v", daily, got, err)
		}
	}
}
