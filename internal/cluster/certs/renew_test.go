package certs

import (
	"testing"
	"time"
)

func TestRenewIn(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	const day = 24 * time.Hour
	for _, tt := range []struct{ left, ran, want time.Duration }{
		{90 * day, 0, 60 * day},
		{31 * day, 0, day},
		{30 * day, 0, 0},
		{-day, 0, 0},
		{90*day + time.Minute, 0, 60*day + time.Minute}, // Signed by a clock that is slightly ahead.
		{9 * 365 * day, time.Hour, 23 * time.Hour},      // Signed by a clock that is far ahead.
		{9 * 365 * day, 2 * day, 0},
	} {
		if got := renewIn(now.Add(tt.left), now, tt.ran); got != tt.want {
			t.Errorf("%v left after %v: renewed in %v, want %v", tt.left, tt.ran, got, tt.want)
		}
	}
}
