package retention

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// series returns backups with the IDs "0", "1" and so on, taken the given numbers of hours after a
// Monday midnight.
func series(cluster string, hours ...int) (list []*argonv1.Backup) {
	monday := time.Date(2026, 1, 5, 0, 0, 0, 0, time.UTC)
	for i, h := range hours {
		list = append(list, &argonv1.Backup{Id: strconv.Itoa(i), ClusterId: cluster, Sequence: uint64(i), Time: timestamppb.New(monday.Add(time.Duration(h) * time.Hour))})
	}
	return list
}

const day, year = 24, 365 * 24

func TestExpired(t *testing.T) {
	type keep = argonv1.BackupRetention
	for name, tc := range map[string]struct {
		backups []*argonv1.Backup
		keep    *keep
		zone    int
		damaged []string
		want    string
	}{
		"no rules":                {backups: series("a", 0, 1, 2), keep: &keep{}},
		"last":                    {backups: series("a", 0, 1, 2), keep: &keep{Last: 2}, want: "0"},
		"last of each day":        {backups: series("a", 0, 5, day, day+5), keep: &keep{Daily: 2}, want: "02"},
		"time zone":               {backups: series("a", 20, 23), keep: &keep{Daily: 2}, zone: 2},
		"days and weeks":          {backups: series("a", 0, 6*day, 7*day, 8*day, 9*day), keep: &keep{Daily: 2, Weekly: 2}, want: "02"},
		"clock a year ahead":      {backups: series("a", 0, day, 2*day, year), keep: &keep{Daily: 3}, want: "0"},
		"clock a year behind":     {backups: series("a", 0, day, 2*day, -year), keep: &keep{Daily: 3}, want: "0"},
		"clock was ahead before":  {backups: series("a", year, year+day, 0, day), keep: &keep{Daily: 2}, want: "01"},
		"damage keeps older ones": {backups: series("a", 0, 1, 2), keep: &keep{Last: 1}, damaged: []string{"2"}, want: "0"},
		"two clusters":            {backups: append(series("a", 0), series("b", 1)...), keep: &keep{Last: 1}},
	} {
		got := ""
		for _, b := range Expired(tc.backups, tc.keep, time.FixedZone("", tc.zone*3600), tc.damaged) {
			got += b.GetId()
		}
		if got != tc.want {
			t.Errorf("%s: expired %q, want %q", name, got, tc.want)
		}
	}
}

func TestLatestIgnoresWrongClock(t *testing.T) {
	if got := Latest(series("a", 0, year, 1), func(*argonv1.Backup) bool { return true }).GetId(); got != "2" {
		t.Errorf("got backup %s, want 2", got)
	}
}

func TestCheckLatest(t *testing.T) {
	for unreadable, refused := range map[string]bool{"": false, "1 4": false, "6 1": true} {
		if err := CheckLatest(&argonv1.Backup{Id: "5"}, strings.Fields(unreadable)); (err != nil) != refused {
			t.Errorf("unreadable backups %q: got %v, want an error: %v", unreadable, err, refused)
		}
	}
}
