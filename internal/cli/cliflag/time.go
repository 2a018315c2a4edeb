package cliflag

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/argon-cluster/argon/internal/cli/output"
)

// Time is a flag value for a point in time, given as a duration before now or as a time in the
// local time zone.
type Time struct {
	ago  time.Duration
	time time.Time
	text string
}

// timeLayouts are the accepted time formats.
var timeLayouts = []string{time.RFC3339, output.TimeLayout, "2006-01-02T15:04:05", "2006-01-02 15:04", "2006-01-02"}

func (m *Time) String() string { return m.text }

func (m *Time) Type() string { return "TIME" }

func (m *Time) Set(s string) error {
	if ago, err := time.ParseDuration(s); err == nil && ago >= 0 {
		*m = Time{ago: ago, text: s}
		return nil
	}
	for _, layout := range timeLayouts {
		if t, err := time.ParseInLocation(layout, s, time.Local); err == nil {
			*m = Time{time: t, text: s}
			return nil
		}
	}
	return fmt.Errorf("invalid time %q (want a duration such as 1h, or a time such as \"2026-11-26 00:07\")", s)
}

// At returns the time, or nil if the flag was not given.
func (m *Time) At(now time.Time) *timestamppb.Timestamp {
	switch {
	case m.text == "":
		return nil
	case !m.time.IsZero():
		return timestamppb.New(m.time)
	}
	return timestamppb.New(now.Add(-m.ago))
}

// WholeSeconds converts a duration flag for the API. It must be a positive whole number of seconds.
func WholeSeconds(d time.Duration) (*durationpb.Duration, error) {
	if d < time.Second || d%time.Second != 0 {
		return nil, fmt.Errorf("must be a whole number of seconds, at least 1s")
	}
	return durationpb.New(d), nil
}
