package guestinit

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestStopSignal(t *testing.T) {
	for word, want := range map[string]unix.Signal{
		"": unix.SIGTERM, "SIGQUIT": unix.SIGQUIT, "int": unix.SIGINT, "3": unix.SIGQUIT, "nonsense": unix.SIGTERM, "0": unix.SIGTERM, "-9": unix.SIGTERM,
	} {
		if got := stopSignal(word); got != want {
			t.Errorf("stopSignal(%q) = %v, want %v", word, got, want)
		}
	}
}
