package ipam

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
)

func TestParseRange(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.100-192.0.2.150": "",
		"192.0.2.7-192.0.2.7":     "",
		"fd00::10-fd00::20":       "",
		"192.0.2.100":             "want FIRST-LAST",
		"192.0.2.100-150":         "want FIRST-LAST",
		"192.0.2.1-fd00::1":       "want FIRST-LAST",
		"192.0.2.150-192.0.2.100": "ends before it begins",
		"":                        "want FIRST-LAST",
	} {
		r, err := ParseRange(text)
		if want == "" && (err != nil || r.String() != text) || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %v, %v; want %q", text, r, err, want)
		}
	}
}

// A parsed range is valid and survives a round trip through String.
func FuzzParseRange(f *testing.F) {
	f.Add("192.0.2.100-192.0.2.150")
	f.Add("fe80::1%eth0-fe80::2")
	f.Fuzz(func(t *testing.T, text string) {
		r, err := ParseRange(text)
		if err != nil {
			return
		}
		if again, err := ParseRange(r.String()); err != nil || again != r || !r.Contains(r.First) || !r.Contains(r.Last) {
			t.Errorf("%q parsed as %v, which reparsed as %v, %v", text, r, again, err)
		}
	})
}

// TestRangeFree allocates every address in a range and none outside it.
func TestRangeFree(t *testing.T) {
	r, err := ParseRange("192.0.2.254-192.0.3.1")
	if err != nil {
		t.Fatal(err)
	}
	taken := map[netip.Addr]bool{}
	for range 4 {
		a, err := r.Free("web", func(a netip.Addr) bool { return taken[a] })
		if err != nil || taken[a] || !r.Contains(a) {
			t.Fatalf("%v, %v after %v", a, err, taken)
		}
		taken[a] = true
	}
	if a, err := r.Free("web", func(a netip.Addr) bool { return taken[a] }); !errors.Is(err, ErrExhausted) {
		t.Errorf("Free in a full range: %v, %v", a, err)
	}
	for _, outside := range []string{"192.0.2.253", "192.0.3.2", "fd00::1"} {
		if r.Contains(netip.MustParseAddr(outside)) {
			t.Errorf("%s is in %s", outside, r)
		}
	}
}
