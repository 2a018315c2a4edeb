package cliflag

import (
	"testing"
	"time"
)

// TestTime checks relative and absolute times.
func TestTime(t *testing.T) {
	now := time.Date(2026, 11, 26, 12, 0, 0, 0, time.Local)
	for text, want := range map[string]time.Time{
		"1h": now.Add(-time.Hour), "2026-11-26": now.Add(-12 * time.Hour), "2026-11-26 11:30": now.Add(-time.Minute * 30),
		"2026-11-26 11:59:59": now.Add(-time.Second),
	} {
		var m Time
		if err := m.Set(text); err != nil || !m.At(now).AsTime().Equal(want) {
			t.Errorf("%s: %v, %v", text, m.At(now).AsTime(), err)
		}
	}
	for _, text := range []string{"", "-1h", "yesterday", "25:00", "2026-13-01"} {
		if m := (Time{}); m.Set(text) == nil {
			t.Errorf("Set(%q) succeeded, want an error", text)
		}
	}
	if (&Time{}).At(now) != nil {
		t.Error("At returned a time for an unset flag")
	}
}
