package discovery

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestPickAddress(t *testing.T) {
	at := func(iface, ip string) hostAddress {
		return hostAddress{ip: netip.MustParseAddr(ip), iface: iface, up: true}
	}
	down := func(a hostAddress) hostAddress { a.up = false; return a }
	lo := []hostAddress{at("lo", "127.0.0.1"), at("lo", "::1")}
	from := func(ips ...string) (all []netip.Addr) {
		for _, ip := range ips {
			a, _ := netip.ParseAddr(ip) // An empty string means no route.
			all = append(all, a)
		}
		return all
	}
	for _, tt := range []struct {
		name   string
		all    []hostAddress
		routed []netip.Addr
		want   string // The expected address, or a substring of the error.
	}{
		{"default route", append(lo, at("eth0", "10.0.0.1"), at("eth1", "10.9.0.1")), from("10.9.0.1", "fd00::1"), "10.9.0.1"},
		{"IPv6 default route only", append(lo, at("eth0", "fd00::1"), at("eth0", "fd00::2")), from("", "fd00::2"), "fd00::2"},
		{"route to the join target is preferred", append(lo, at("eth0", "10.0.0.1"), at("eth1", "10.9.0.1")), from("10.0.0.1", "10.9.0.1"), "10.0.0.1"},
		{"route through a local tunnel", append(lo, at("eth0", "10.0.0.1")), from("127.0.0.1", "10.0.0.1"), "10.0.0.1"},
		{"no default route", append(lo, at("eth0", "10.61.0.1")), from("", ""), "10.61.0.1"},
		{"no default route, IPv6 only", append(lo, at("eth0", "fe80::1"), at("eth0", "fd00::1")), from("", ""), "fd00::1"},
		{"IPv4 and IPv6 without a route", append(lo, at("eth0", "10.61.0.1"), at("eth0", "fd00::1"), at("eth0", "fd00::2")), from(), "10.61.0.1"},
		{"interface down", append(lo, at("eth0", "10.61.0.1"), down(at("docker0", "172.17.0.1"))), from(), "10.61.0.1"},
		{"IPv4-mapped address", append(lo, at("eth0", "::ffff:10.61.0.1")), from(), "10.61.0.1"},
		{"nothing", lo, from("", ""), "only loopback and link-local addresses"},
		{"route via loopback", lo, from("127.0.0.1", "::1"), "only loopback and link-local addresses"},
		{"link-local only", append(lo, at("eth0", "169.254.7.7"), at("eth0", "fe80::1")), from("169.254.7.7", "fe80::1%eth0"), "only loopback and link-local"},
		{"two IPv4 addresses", append(lo, at("eth1", "10.9.0.1"), at("eth0", "10.0.0.1")), from("", ""), "10.0.0.1 (eth0), 10.9.0.1 (eth1): specify with --address"},
		{"two IPv6 addresses", append(lo, at("eth0", "fd00::1"), at("eth0", "fd00::2")), from("", ""), "--address"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got, err := pickAddress(tt.all, tt.routed)
			if err != nil {
				if !strings.Contains(err.Error(), tt.want) {
					t.Errorf("got %v, want %q", err, tt.want)
				}
				return
			}
			if got.String() != tt.want {
				t.Errorf("got %s, want %q", got, tt.want)
			}
		})
	}
}

// TestAwaitAddress checks that a server waits if its recorded address is missing from the host. The
// server adopts another address only after the timeout, and only if the choice is unambiguous.
func TestAwaitAddress(t *testing.T) {
	has := func(ips ...string) (all []hostAddress) {
		for _, ip := range ips {
			all = append(all, hostAddress{ip: netip.MustParseAddr(ip), up: true})
		}
		return all
	}
	for _, tt := range []struct {
		name    string
		own     string
		looks   [][]hostAddress
		timeout time.Duration
		found   []string // An empty string means that the choice is ambiguous.
		want    string
	}{
		{"address present", "10.0.0.1", [][]hostAddress{has("10.0.0.1", "10.0.0.2")}, 0, nil, "10.0.0.1"},
		{"address appears", "10.0.0.1", [][]hostAddress{has(), has("10.0.0.2"), has("10.0.0.2", "10.0.0.1")}, time.Hour, nil, "10.0.0.1"},
		{"configured address appears late", "10.0.0.1", [][]hostAddress{has("10.0.0.2"), has("10.0.0.2"), has("10.0.0.1")}, 0, nil, "10.0.0.1"},
		{"address changed", "10.0.0.1", [][]hostAddress{has("10.0.0.2")}, 0, []string{"10.0.0.2"}, "10.0.0.2"},
		{"replacement ambiguous at first", "fd00::1", [][]hostAddress{has("fd00::2")}, 0, []string{"", "", "fd00::2"}, "fd00::2"},
		{"address appears while replacement is ambiguous", "fd00::1", [][]hostAddress{has("fd00::2"), has("fd00::1")}, 0, []string{""}, "fd00::1"},
		{"loopback", "127.73.0.1", nil, 0, nil, "127.73.0.1"},
		{"host name", "s1.example.org", nil, 0, nil, "s1.example.org"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := addressWait{
				listAddresses: func() ([]hostAddress, error) {
					now := tt.looks[0]
					tt.looks = tt.looks[min(1, len(tt.looks)-1):]
					return now, nil
				},
				find: func(context.Context) (string, error) {
					now := tt.found[0]
					if tt.found = tt.found[1:]; now == "" {
						return "", errors.New("not yet")
					}
					return now, nil
				},
				timeout: tt.timeout, log: slog.New(slog.DiscardHandler),
			}
			if tt.found == nil {
				w.find = nil // This simulates an explicitly configured address.
			}
			if got, err := w.await(t.Context(), tt.own); err != nil || got != tt.want {
				t.Errorf("got %s, %v, want %s", got, err, tt.want)
			}
		})
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	w := addressWait{listAddresses: func() ([]hostAddress, error) { return nil, nil }, timeout: time.Hour, pause: time.Hour, log: slog.New(slog.DiscardHandler)}
	if _, err := w.await(ctx, "10.0.0.1"); !errors.Is(err, context.Canceled) {
		t.Errorf("canceled wait: got %v, want context.Canceled", err)
	}
}
