package workload

import (
	"testing"
)

func TestParsePorts(t *testing.T) {
	got, err := ParsePorts([]string{"8080:80", "22"})
	if err != nil || FormatPorts(got) != "8080:80,22:22" {
		t.Errorf("got %v, %v", got, err)
	}
	for _, spec := range []string{"", ":", "80:", ":80", "0:80", "80:65536", "a:b", "1:2:3", "-1:2"} {
		if _, err := ParsePorts([]string{spec}); err == nil {
			t.Errorf("%q: no error", spec)
		}
	}
}
