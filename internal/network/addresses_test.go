package network

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

func TestListenAddresses(t *testing.T) {
	var host []netip.Addr
	for _, text := range []string{"127.0.0.1", "192.0.2.1", "198.51.100.1", "::1"} {
		host = append(host, netip.MustParseAddr(text))
	}
	for _, tc := range []struct{ server, bound, want string }{
		{"192.0.2.1", "", "[own 127.0.0.1 198.51.100.1 ::1]"},
		{"192.0.2.1", "0.0.0.0", "[own 127.0.0.1 198.51.100.1]"},
		{"192.0.2.1", "::", "[::1]"},
		{"192.0.2.1", "127.0.0.1", "[127.0.0.1]"},
		{"192.0.2.1", "192.0.2.2", "[]"},
		{"a.example", "0.0.0.0", "[127.0.0.1 192.0.2.1 198.51.100.1]"},
		{"127.0.0.2", "", "[own]"},
		{"127.0.0.2", "127.0.0.1", "[own]"},
		{"127.0.0.2", "::", "[]"},
	} {
		bound, _ := netip.ParseAddr(tc.bound)
		if got := strings.ReplaceAll(fmt.Sprint(listenAddresses(bound, tc.server, host)), netip.Addr{}.String(), "own"); got != tc.want {
			t.Errorf("port bound to %q on server %s: got %s, want %s", tc.bound, tc.server, got, tc.want)
		}
	}
}
