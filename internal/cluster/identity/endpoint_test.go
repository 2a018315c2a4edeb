package identity

import (
	"maps"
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

func TestDataAddresses(t *testing.T) {
	known := []Endpoint{
		{ServerID: "voter", Address: "a", DataAddress: "a-data", Votes: true},
		{ServerID: "single", Address: "b"},
		{ServerID: "confined", Address: "c", DataAddress: "c-data", Confined: true},
	}
	// An announcement of a new main address keeps the data address.
	known, _ = MergeEndpoint(known, Endpoint{ServerID: "voter", Address: "moved"})
	got, want := (&Server{Servers: known}).DataAddresses(), map[string]string{"moved": "a-data"}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
