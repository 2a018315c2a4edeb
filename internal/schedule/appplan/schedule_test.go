package appplan

import (
	"errors"
	"strings"
	"testing"
	"time"
)

func TestScheduleMatchesVixieCron(t *testing.T) {
	const layout, berlin = "2006-01-02T15:04Z07:00", "Europe/Berlin"
	for _, tt := range []struct {
		name, schedule, zone string
		times                string // a start time, and the runs that follow it
	}{
		{"skipped time", "30 2 * * *", berlin, "2026-03-28T02:30+01:00 2026-03-29T03:00+02:00 2026-03-30T02:30+02:00"},
		{"time after the gap", "30 3 * * *", berlin, "2026-03-28T03:30+01:00 2026-03-29T03:30+02:00"},
		{"repeated time", "30 2 * * *", berlin, "2026-10-24T02:30+02:00 2026-10-25T02:30+02:00 2026-10-26T02:30+01:00"},
		{"start in the repeated hour", "30 2 * * *", berlin, "2026-10-25T02:10+01:00 2026-10-26T02:30+01:00"},
		{"time after the repeated hour", "0 3 * * *", berlin, "2026-10-24T03:00+02:00 2026-10-25T03:00+01:00"},
		{"wildcard in the gap", "30 * * * *", berlin, "2026-03-29T01:30+01:00 2026-03-29T03:30+02:00"},
		{"wildcard in the repeated hour", "*/30 2 * * *", berlin, "2026-10-25T02:30+02:00 2026-10-25T02:00+01:00 2026-10-25T02:30+01:00"},
		{"hourly", "@hourly", berlin, "2026-10-25T02:00+02:00 2026-10-25T02:00+01:00 2026-10-25T03:00+01:00"},
		{"skipped midnight", "@daily", "America/Sao_Paulo", "2018-11-03T00:00-03:00 2018-11-04T01:00-02:00 2018-11-05T00:00-02:00"},
		{"half-hour shift", "15 2 * * *", "Australia/Lord_Howe", "2026-10-03T02:15+10:30 2026-10-04T02:30+11:00"},
		{"leap years", "0 0 29 2 *", berlin, "2040-02-29T00:00+01:00 2044-02-29T00:00+01:00"},
		{"Sunday as 7", "0 0 * * 7", "", "2026-05-01T00:00Z 2026-05-03T00:00Z 2026-05-10T00:00Z"},
		{"range to Sunday", "0 0 * * Sat-Sun", "", "2026-05-01T00:00Z 2026-05-02T00:00Z 2026-05-03T00:00Z 2026-05-09T00:00Z"},
		{"either day", "0 0 2 * mon", "", "2026-05-01T00:00Z 2026-05-02T00:00Z 2026-05-04T00:00Z"},
		{"both days with a wildcard", "0 0 */2 * mon", "", "2026-05-01T00:00Z 2026-05-11T00:00Z 2026-05-25T00:00Z"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			times := strings.Fields(tt.times)
			at, timeErr := time.Parse(layout, times[0])
			s, err := ParseSchedule(tt.schedule, tt.zone)
			if err := errors.Join(timeErr, err); err != nil {
				t.Fatal(err)
			}
			for _, want := range times[1:] {
				if at = s.Next(at); at.Format(layout) != want {
					t.Fatalf("next run = %s, want %s", at.Format(layout), want)
				}
			}
		})
	}
}

func FuzzScheduleAdvances(f *testing.F) {
	for _, text := range []string{"30 2 * * 5-7/2", "0 0 * * 7/0", "@reboot", "@every 1s", " "} {
		f.Add(text, uint32(1792888200))
	}
	f.Fuzz(func(t *testing.T, text string, seconds uint32) {
		s, err := ParseSchedule(text, "Europe/Berlin")
		if err != nil {
			return
		}
		from := time.Unix(int64(seconds), 0)
		if next := s.Next(from); !next.IsZero() && !next.After(from) {
			t.Errorf("Next(%v) = %v", from, next)
		}
	})
}

func TestScheduleThatIsAlwaysSkipped(t *testing.T) {
	const lastSundayInMarch = "* 2 25-31 3 */7"
	if err := CheckSchedule(lastSundayInMarch, "Europe/Berlin"); err == nil {
		t.Error("the schedule was accepted, although daylight saving time skips every occurrence")
	}
}
