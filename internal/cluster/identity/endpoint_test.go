package identity

import (
	"testing"
)

func TestWithPort(t *testing.T) {
	for given, want := range map[string]string{
		"10.0.0.1": "10.0.0.1:7440", "10.0.0.1:1": "10.0.0.1:1", "s1": "s1:7440", "s1:1": "s1:1",
		"fd00::1": "[fd00::1]:7440", "[fd00::1]": "[fd00::1]:7440", "[fd00::1]:1": "[fd00::1]:1",
	} {
		if got := WithPort(given, 7440); got != want {
			t.Errorf("%s: got %s, want %s", given, got, want)
		}
	}
}
