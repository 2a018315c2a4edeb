package output

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
)

func TestFormatDuration(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0: "0s", 3 * time.Second: "3s", 10 * time.Minute: "10m", 90 * time.Second: "1m30s", 168 * time.Hour: "168h", 150 * time.Minute: "2h30m",
	} {
		if got := Duration(d); got != want {
			t.Errorf("%v: %s, want %s", d, got, want)
		}
	}
}

func TestFormatBytes(t *testing.T) {
	for n, want := range map[uint64]string{
		0: "0B", 1023: "1023B", 1024: "1KiB", 1536: "1.5KiB", 512 << 20: "512MiB", 10 << 30: "10GiB", 3 << 39: "1.5TiB",
	} {
		if got := Bytes(n); got != want {
			t.Errorf("%d: %s, want %s", n, got, want)
		}
	}
}

func TestFormatAge(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	for age, want := range map[time.Duration]string{
		-time.Second: "0s", 0: "0s", 59 * time.Second: "59s", 5 * time.Minute: "5m",
		3 * time.Hour: "3h", 50 * time.Hour: "2d",
	} {
		if got := Age(now, timestamppb.New(now.Add(-age))); got != want {
			t.Errorf("%v: %s, want %s", age, got, want)
		}
	}
	if got := Age(now, nil); got != "" {
		t.Errorf("unset: %q", got)
	}
}
