package appplan

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // embed the time zone database, because a server that schedules a cron job may lack one

	"github.com/robfig/cron/v3"
)

// This file evaluates cron schedules as Vixie cron does; see crontab(5) and cron(8).

const (
	// MaxClockShift is the size from which a change of the time is treated as a correction, for which
	// a schedule does not compensate.
	MaxClockShift = 3 * time.Hour
	// starBit marks a field of a cron.SpecSchedule as a wildcard.
	starBit = 1 << 63
)

// CheckSchedule validates a cron schedule and time zone.
func CheckSchedule(text, zone string) error {
	_, err := ParseSchedule(text, zone)
	return err
}

// ParseSchedule parses a cron schedule with the semantics of Vixie cron. An empty zone means UTC.
func ParseSchedule(text, zone string) (cron.Schedule, error) {
	location, err := time.LoadLocation(zone)
	if err != nil {
		return nil, fmt.Errorf("unknown time zone %q (want a name such as Europe/Berlin)", zone)
	}
	if strings.Contains(text, "TZ=") { // The parser panics if no expression follows this prefix.
		return nil, fmt.Errorf("invalid cron schedule %q: set the time zone separately", text)
	}
	const minute, hour, dayOfMonth, dayOfWeek = 0, 1, 2, 4
	fields := strings.Fields(text)
	if len(fields) > dayOfWeek {
		fields[dayOfWeek] = sundayAsZero(fields[dayOfWeek])
	}
	parsed, err := cron.ParseStandard(strings.Join(fields, " "))
	if err != nil {
		return nil, fmt.Errorf("invalid cron schedule %q (want an expression such as 0 3 * * *): %w", text, err)
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return parsed, nil // @every does not depend on the wall clock.
	}
	wildcard := func(i int) bool { return i < len(fields) && strings.HasPrefix(fields[i], "*") }
	if wildcard(dayOfMonth) || wildcard(dayOfWeek) { // Both days must match, even with a step such as */2.
		spec.Dom |= starBit
	}
	schedule := zonedSchedule{spec, location, !wildcard(minute) && !wildcard(hour) && fields[0] != "@hourly"}
	if schedule.Next(time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)).IsZero() {
		return nil, fmt.Errorf("schedule %q never fires", text)
	}
	return schedule, nil
}

// sundayAsZero rewrites a day-of-week field for the parser, which accepts Sunday neither as 7 nor
// at the end of a range. It leaves invalid items for the parser to report.
func sundayAsZero(field string) string {
	items := strings.Split(strings.ToLower(field), ",")
	for i, item := range items {
		days, stepText, _ := strings.Cut(item, "/")
		from, to, _ := strings.Cut(days, "-")
		first := max(slices.Index(strings.Fields("0 1 2 3 4 5 6 7"), from),
			slices.Index(strings.Fields("sun mon tue wed thu fri sat"), from))
		step, err := strconv.ParseUint(cmp.Or(stepText, "1"), 10, 8)
		endsOnSunday := days == "7" || first >= 0 && to == "7" || first > 0 && to == "sun"
		if !endsOnSunday || err != nil || step == 0 {
			continue
		}
		var list []string
		for day := first; day <= 7; day += int(step) {
			list = append(list, strconv.Itoa(day%7))
		}
		items[i] = strings.Join(list, ",")
	}
	return strings.Join(items, ",")
}

// zonedSchedule evaluates a schedule in a time zone.
type zonedSchedule struct {
	spec     *cron.SpecSchedule
	location *time.Location
	// fixed is set if neither the minute nor the hour is a wildcard. If a daylight saving change skips
	// such a time, the job runs right after the change. If the change repeats the time, the job runs
	// only at the first occurrence. Other schedules follow the wall clock.
	fixed bool
}

// Next returns the first scheduled time after t, or the zero time if there is none in five years.
func (s zonedSchedule) Next(t time.Time) time.Time {
	// Each iteration searches one period with a constant UTC offset. The search needs its own limit, because
	// daylight saving changes can skip every occurrence.
	for period, limit := t, t.AddDate(5, 0, 0); period.Before(limit); {
		start, end := period.In(s.location).ZoneBounds()
		if !end.IsZero() && !end.After(period) { // ZoneBounds can end a leap year one day early.
			end = end.Add(24 * time.Hour)
		}
		if shift := s.shiftAt(start); shift < 0 && t.Before(start.Add(-shift)) {
			t = start.Add(-shift - time.Second)
		}
		_, offset := period.In(s.location).Zone()
		next := s.spec.Next(t.In(time.FixedZone("", offset)))
		switch {
		case end.IsZero() || next.Before(end):
			return next.In(s.location)
		case next.Before(end.Add(s.shiftAt(end))):
			return end
		}
		period, t = end, end.Add(-time.Second)
	}
	return time.Time{}
}

// shiftAt returns how far the wall clock jumps forward at t, or 0 if the schedule does not
// compensate for the jump.
func (s zonedSchedule) shiftAt(t time.Time) time.Duration {
	_, before := t.Add(-time.Second).In(s.location).Zone()
	_, after := t.In(s.location).Zone()
	if shift := time.Duration(after-before) * time.Second; s.fixed && shift.Abs() < MaxClockShift {
		return shift
	}
	return 0
}
