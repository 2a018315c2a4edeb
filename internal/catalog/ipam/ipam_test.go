package ipam

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestParseSubnet(t *testing.T) {
	for text, want := range map[string]string{
		"10.20.0.0/16":     "",
		"192.168.7.8/29":   "",
		"fd00:1::/64":      "",
		"10.20.0.1/16":     "network address is 10.20.0.0, so use 10.20.0.0/16",
		"10.20.0.0":        "want CIDR notation",
		"shop":             "want CIDR notation",
		"10.0.0.0/30":      "/8 to /29",
		"fd00::/16":        "/48 to /120",
		"127.0.0.0/8":      "is reserved",
		"0.0.0.0/8":        "is reserved",
		"240.0.0.0/8":      "is reserved",
		"fe80::/64":        "is reserved",
		"::ffff:a00:0/104": "want CIDR notation",
	} {
		p, err := ParseSubnet(text)
		if want == "" && (err != nil || p.String() != text) || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v, %v; want %q", text, p, err, want)
		}
	}
}

func TestCheck(t *testing.T) {
	for text, good := range map[string]bool{
		"10.0.0.2": true, "10.0.0.6": true, "10.0.0.0": false, "10.0.0.1": false, "10.0.0.7": false, "10.0.0.8": false, "fd00::2": false,
	} {
		if err := Check(netip.MustParsePrefix("10.0.0.0/29"), netip.MustParseAddr(text)); (err == nil) != good {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// TestFree allocates every address of a subnet. Each must be valid and unique, and then the subnet
// must be exhausted.
func TestFree(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := netip.MustParsePrefix(rapid.SampledFrom([]string{"10.1.2.0/24", "10.0.0.248/29", "172.16.0.0/22", "fd00:0:0:1::/120"}).Draw(t, "subnet"))
		taken := map[netip.Addr]bool{}
		for {
			a, err := Free(p, rapid.String().Draw(t, "whom"), func(a netip.Addr) bool { return taken[a] })
			if errors.Is(err, ErrExhausted) {
				break
			}
			if err != nil || taken[a] || Check(p, a) != nil {
				t.Fatalf("%v, %v, %v", a, err, Check(p, a))
			}
			taken[a] = true
		}
		if want := 1<<(p.Addr().BitLen()-p.Bits()) - 3; len(taken) != want {
			t.Fatalf("%d addresses in %s, want %d", len(taken), p, want)
		}
	})
}

func TestFreeSubnet(t *testing.T) {
	within := netip.MustParsePrefix("10.128.0.0/14")
	others := []netip.Prefix{netip.MustParsePrefix("10.128.3.0/24"), netip.MustParsePrefix("10.130.0.0/15")}
	p, err := FreeSubnet(within, 16, others)
	if err != nil || p.String() != "10.129.0.0/16" {
		t.Errorf("%v, %v", p, err)
	}
	if p, err := FreeSubnet(within, 16, append(others, p)); !errors.Is(err, ErrExhausted) {
		t.Errorf("FreeSubnet in a full range: %v, %v", p, err)
	}
}
