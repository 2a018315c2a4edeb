package signals

import "testing"

func TestNumber(t *testing.T) {
	for name, want := range map[string]int{
		"": 15, "SIGTERM": 15, "int": 2, "9": 9, "SIGRTMIN+3": 37, "RTMAX-1": 63, "sigrtmin": 34, "0": 0, "65": 0, "SIGNOTHING": 0, "RTMIN+31": 0, "RTMIN+x": 0, "TERM+1": 0,
	} {
		if got, err := Number(name); int(got) != want || (err == nil) != (want > 0) {
			t.Errorf("%q: got %d, %v", name, got, err)
		}
	}
}
