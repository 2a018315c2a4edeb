package cliflag

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/argon-cluster/argon/internal/cli/output"
)

// Time is a flag's value: how long ago, or a time of this host's zone.
type Time struct {
	ago  time.Duration
	time time.Time
	text string
}

// momentLayouts are how a time can be written.
var momentLayouts = []string{time.RFC3339, output.TimeLayout, "2006-01-02T15:04:05", "2006-01-02 15:04", "2006-01-02"}

func (m *Time) String() string { return m.text }

func (m *Time) Type() string { return "TIME" }

func (m *Time) Set(s string) error {
	if ago, err := time.ParseDuration(s); err == nil && ago >= 0 {
		*m = Time{ago: ago, text: s}
		return nil
	}
	for _, layout := range momentLayouts {
		if t, err := time.ParseInLocation(layout, s, time.Local); err == nil {
			*m = Time{time: t, text: s}
			return nil
		}
	}
	return fmt.Errorf("%q: write how long ago, such as 1h, or a time such as \"2026-11-26 00:07\"", s)
}

// At is nil if the flag was not given.
func (m *Time) At(now time.Time) *timestamppb.Timestamp {
	switch {
	case m.text == "":
		return nil
	case !m.time.IsZero():
		return timestamppb.New(m.time)
	}
	return timestamppb.New(now.Add(-m.ago))
}

// WholeSeconds turns a flag into what the API takes.
func WholeSeconds(d time.Duration) (*durationpb.Duration, error) {
	if d < time.Second || d%time.Second != 0 {
		return nil, fmt.Errorf("not a whole number of seconds, at least 1s")
	}
	return durationpb.New(d), nil
}
