package fetch

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
)

func TestPolicy(t *testing.T) {
	for _, tt := range []struct {
		allow, host, addr string
		want              bool
	}{
		{"", "example.org", "203.0.113.9", true},
		{"", "example.org", "2001:db8::1", true},
		{"", "example.org", "64:ff9b::203.0.113.9", true},
		{"", "a-server", "203.0.113.1", false},
		{"", "x", "127.0.0.1", false},
		{"", "x", "0.0.0.0", false},
		{"", "x", "0.1.2.3", false},
		{"", "x", "10.1.2.3", false},
		{"", "x", "100.100.100.200", false},
		{"", "x", "169.254.169.254", false},
		{"", "x", "224.0.0.1", false},
		{"", "x", "::", false},
		{"", "x", "::1", false},
		{"", "x", "::127.0.0.1", false},
		{"", "x", "::ffff:127.0.0.1", false},
		{"", "x", "64:ff9b::10.0.0.1", false},
		{"", "x", "2002:7f00:1::%eth0", false},
		{"", "x", "fe80::1%eth0", false},
		{"", "x", "fd00:ec2::254", false},
		{"10.0.0.0/8", "x", "10.1.2.3", true},
		{"10.0.0.0/8", "x", "127.0.0.1", false},
		{"10.1.2.3:443", "x", "10.1.2.3", true},
		{"10.1.2.3:5000", "x", "10.1.2.3", false},
		{"[fd00::/8]:443", "x", "fd00::1", true},
		{"::1", "x", "::1", true},
		{"203.0.113.1", "a-server", "203.0.113.1", true},
		{"Registry.lan", "registry.LAN.", "10.1.2.3", true},
		{"registry.lan", "evil-registry.lan", "10.1.2.3", false},
		{"*.lan", "registry.lan", "10.1.2.3", true},
		{"*.lan", "milan", "10.1.2.3", false},
	} {
		p := Policy{Allow: strings.Fields(tt.allow), Servers: []netip.Addr{netip.MustParseAddr("203.0.113.1")}}
		if err := CheckAllowList(p.Allow); err != nil {
			t.Error(err)
		}
		if err := p.check(tt.host, netip.MustParseAddr(tt.addr), 443); (err == nil) != tt.want {
			t.Errorf("allow %q, %s at %s: %v, want allowed=%v", tt.allow, tt.host, tt.addr, err, tt.want)
		}
	}
	for _, entry := range []string{"", "*", "10.0.0.0/33", "10.0.0.256", "host:0", "host:99999", "https://host", "a b"} {
		if CheckAllowList([]string{entry}) == nil {
			t.Errorf("invalid entry %q was accepted", entry)
		}
	}
}

func TestTransport(t *testing.T) {
	var hits atomic.Int32
	count := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { hits.Add(1) })
	internal, proxy := httptest.NewServer(count), httptest.NewServer(count)
	defer internal.Close()
	defer proxy.Close()
	redirector := httptest.NewServer(http.RedirectHandler(internal.URL, http.StatusFound))
	defer redirector.Close()
	host := func(s *httptest.Server) string { return s.Listener.Addr().String() }
	byName := strings.Replace(internal.URL, "127.0.0.1", "localhost", 1)

	for _, tt := range []struct {
		name, url, allow string
		proxied, want    bool
	}{
		{"loopback", internal.URL, "", false, false},
		{"name that resolves to loopback", byName, "", false, false},
		{"allowed address", byName, "127.0.0.0/8", false, true},
		{"allowed name", byName, "localhost", false, true},
		{"redirect", redirector.URL, host(redirector), false, false},
		{"allowed redirect", redirector.URL, host(redirector) + " " + host(internal), false, true},
		{"proxy to a public address", "http://203.0.113.9/", "", true, true},
		{"proxy to a metadata service", "http://169.254.169.254/", "", true, false},
		{"proxy to a name for loopback", byName, "", true, false},
		{"proxy to an invalid name", "http://a..b/", "", true, false},
		{"proxy to an allowed name", "http://mirror.invalid/", "mirror.invalid:80", true, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			hits.Store(0)
			transport := newTransport(
				func() Policy { return Policy{Allow: strings.Fields(tt.allow)} },
				func(*http.Request) (*url.URL, error) {
					if !tt.proxied {
						return nil, nil
					}
					return url.Parse(proxy.URL)
				})
			res, err := (&http.Client{Transport: transport}).Get(tt.url)
			if err == nil {
				_ = res.Body.Close()
			}
			if tt.want && err != nil || !tt.want && !errors.Is(err, ErrNotAllowed) || (hits.Load() > 0) != tt.want {
				t.Errorf("got %v and %d requests, want allowed=%v", err, hits.Load(), tt.want)
			}
		})
	}
}

func TestRedact(t *testing.T) {
	for in, want := range map[string]string{
		"https://user:secret@host/a.img":           "https://xxxxx@host/a.img",
		"https://token@host":                       "https://xxxxx@host",
		"https://user:se@cret@host/a@b":            "https://xxxxx@host/a@b",
		"https://user:se/cr#et@host/a":             "https://xxxxx@host/a",
		"https://user:100%@host/a":                 "https://xxxxx@host/a",
		"https://host/a?id=1&X-Amz-Signature=ab&b": "https://host/a?id=1&X-Amz-Signature=xxxxx&b",
		"https://host/a?private_token=ab&sig=cd":   "https://host/a?private_token=xxxxx&sig=xxxxx",
		"oci://user:secret@host/app:1@sha256:ab":   "oci://xxxxx@host/app:1@sha256:ab",
		"oci://user:secret@nginx:latest":           "oci://xxxxx@nginx:latest",
		"oci://nginx:1.27@sha256:ab":               "oci://nginx:1.27@sha256:ab",
		"https://host/@team/a.img":                 "https://host/@team/a.img",
		"disk@2.qcow2":                             "disk@2.qcow2",
	} {
		if got := Redact(in); got != want || Redact(got) != got {
			t.Errorf("Redact(%q) = %q, want %q", in, got, want)
		}
	}
}
