package cli

import (
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestStatusSaysWhatADiskWouldLeave(t *testing.T) {
	type disks = []*argonv1.DiskView
	several := &argonv1.DiskView{Server: "s1", VolumesLeftWithOneReplica: []string{"a", "b"}}
	for want, list := range map[string]disks{
		"1; a failure loses nothing\n":                                      {{}},
		"2; a failure loses nothing, and may leave 2 volumes one replica\n": {{VolumesLeftWithOneReplica: []string{"c"}}, several},
		"2; the failure of d1 on s1 would lose 1 volume\n":                  {several, {Server: "s1", Disk: &argonv1.Disk{Name: "d1"}, VolumesLostOnFailure: []string{"c"}}},
	} {
		var out strings.Builder
		a := &session{out: &out, err: &out, now: time.Now}
		err := a.printStatus(&argonv1.StatusResponse{Servers: []*argonv1.ServerView{{Disks: list}, {Server: &argonv1.Server{Witness: true}, Disks: disks{{}}}}})
		if err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("want %q in:\n%s%v", want, out.String(), err)
		}
	}
}

func TestDiskColumns(t *testing.T) {
	for want, daily := range map[string]uint64{"9d": 3 << 30, "0d": 50 << 30, "-": 0} {
		d := &argonv1.DiskView{Usage: &argonv1.DiskUsage{FreeBytes: 28 << 30, TotalBytes: 100 << 30, DailyBytes: daily}, Replicas: 5, VolumesLostOnFailure: []string{"a", "b"}}
		var out strings.Builder
		err := writeFields(sheetOf(&out), d, diskColumns[5:])
		if got := strings.Join(strings.Fields(out.String()), " "); err != nil || got != "full in "+want+" replicas 5 only here 2" {
			t.Errorf("%d a day: %q, %v", daily, got, err)
		}
	}
}
