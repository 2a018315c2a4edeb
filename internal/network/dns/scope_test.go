package dns

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/argon-cluster/argon/internal/network/layout"
)

func TestAliasesAndScope(t *testing.T) {
	instance := func(app, ip string, aliases ...string) layout.Member {
		return layout.Member{
			Machine: app + "-1", MachineID: app, App: app, Tap: app, Local: true, Aliases: aliases, HideIPv6: true,
			Addresses: []netip.Addr{netip.MustParseAddr(ip), netip.MustParseAddr("fd00::" + ip)},
		}
	}
	network := func(name string, members ...layout.Member) layout.Network {
		return layout.Network{ID: name, Name: name, Members: members}
	}
	stopped := instance("blog-cache", "10.2.0.9", "cache")
	stopped.Tap, stopped.Local = "", false
	all := []layout.Network{
		network("default", instance("blog", "10.1.0.2"), instance("wiki", "10.1.0.3"), instance("db", "10.1.0.4"), instance("cache", "10.1.0.5")),
		network("blog", instance("blog", "10.2.0.2"), instance("blog-db", "10.2.0.3", "db", "My_DB.example"), instance("blog-db", "10.2.0.4", "db"), stopped),
		network("wiki", instance("wiki", "10.3.0.2"), instance("wiki-db", "10.3.0.3", "db")),
	}
	const blog, wiki, other = "10.1.0.2", "10.1.0.3", "10.1.0.5"
	for _, tc := range []struct{ client, name, want string }{
		{blog, "db.", "10.2.0.3 10.2.0.4"},
		{wiki, "db.", "10.3.0.3"},
		{other, "db.", "10.1.0.4"},
		{blog, "db.default.argon.", "10.1.0.4"},
		{wiki, "db.wiki.argon.", "10.3.0.3"},
		{wiki, "wiki-db.", "10.3.0.3"},
		{blog, "my_db.example.", "10.2.0.3"},
		{wiki, "my_db.example.", "forwarded"},
		{blog, "db.wiki.argon.", ""},
		{blog, "cache.", ""}, // must not fall back to another network's app
	} {
		records, known := scopeOf(all[0], all, netip.MustParseAddr(tc.client)).lookUp(tc.name)
		var got []string
		for _, r := range records {
			got = append(got, dns.Field(r, 1))
		}
		if !known {
			got = append(got, "forwarded")
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s asks for %s: got %v, want %q", tc.client, tc.name, got, tc.want)
		}
	}
}
