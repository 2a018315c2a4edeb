package filter

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/network/layout"
)

func prefixes(list ...string) (all []netip.Prefix) {
	for _, text := range list {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}

// formatRule formats a compiled rule for comparison.
func formatRule(j compiledRule) string {
	text := "deny"
	if j.allow {
		text = "allow"
	}
	text = strings.Join(append([]string{text}, j.taps...), " ")
	if len(j.machines) > 0 {
		text += " to " + addressesIn(j.machines)
	}
	if len(j.peers) > 0 {
		text += " with " + addressesIn(j.peers)
	}
	if j.protocol != 0 {
		text += fmt.Sprint(" protocol ", j.protocol)
	}
	for _, p := range j.ports {
		text += fmt.Sprintf(" %d-%d", binary.BigEndian.Uint16(p.first), binary.BigEndian.Uint16(p.last))
	}
	return text
}

func addressesIn(list []span) string {
	var all []string
	for _, s := range list {
		first, _ := netip.AddrFromSlice(s.first)
		last, _ := netip.AddrFromSlice(s.last)
		if all = append(all, first.String()); first != last {
			all[len(all)-1] += "-" + last.String()
		}
	}
	return strings.Join(all, ",")
}

func TestCompileRules(t *testing.T) {
	const gateway = "allow t1 with 10.7.0.1"
	for what, tt := range map[string]struct {
		rule layout.Rule
		want []string
	}{
		"everything":          {layout.Rule{Taps: []string{"t1"}, Anyone: true}, []string{gateway, "deny t1"}},
		"no local machine":    {layout.Rule{Anyone: true}, nil},
		"no peers":            {layout.Rule{Taps: []string{"t1"}, Allow: true}, []string{gateway}},
		"other direction":     {layout.Rule{Taps: []string{"t1"}, Out: true, Anyone: true}, []string{gateway}},
		"protocols and ports": {layout.Rule{Taps: []string{"t1"}, Anyone: true, Allow: true, Protocols: []byte{6, 17}, Ports: []layout.Ports{{First: 80, Last: 80}, {First: 22, Last: 23}}}, []string{gateway, "allow t1 protocol 6 22-23 80-80", "allow t1 protocol 17 22-23 80-80"}},
		"both address families": {
			layout.Rule{Taps: []string{"t1"}, Peers: prefixes("10.7.0.9/32", "fd00::/64", "10.7.0.8/32", "192.0.2.0/24")},
			[]string{gateway, "deny t1 with 10.7.0.8-10.7.0.9,192.0.2.0-192.0.2.255", "deny t1 with fd00::-fd00::ffff:ffff:ffff:ffff"},
		},
	} {
		n := layout.Network{Number: 1, Subnets: prefixes("10.7.0.0/24"), Rules: []layout.Rule{tt.rule}}
		var got []string
		for _, j := range compileRules([]layout.Network{n}, false) {
			got = append(got, formatRule(j))
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: %q, want %q", what, got, tt.want)
		}
	}
}

// TestLinkLocalCannotBypassRules checks that link-local addresses cannot evade rules that name
// peers.
func TestLinkLocalCannotBypassRules(t *testing.T) {
	named, all := layout.Rule{Name: "named", Taps: []string{"t1"}, Peers: prefixes("fd00::9/128")}, layout.Rule{Taps: []string{"t1"}, Anyone: true, Allow: true}
	sends := named
	sends.Out = true
	for _, tt := range []struct {
		subnet string
		rules  []layout.Rule
		passes bool
	}{
		{"fd00::/64", []layout.Rule{named, all}, false},
		{"fd00::/64", []layout.Rule{all}, true},
		{"fd00::/64", []layout.Rule{sends, all}, true},
		{"10.7.0.0/24", []layout.Rule{named, all}, true}, // the network carries no IPv6
	} {
		n := layout.Network{Subnets: prefixes(tt.subnet), Rules: tt.rules}
		if _, passes := Evaluate(n, false, Packet{Tap: "t1", Peer: netip.MustParseAddr("fe80::9"), Protocol: 6, Port: 80}); passes != tt.passes {
			t.Errorf("%s, %d rules: passes=%v", tt.subnet, len(tt.rules), passes)
		}
	}
}

// TestEvaluate checks that the first matching rule is returned.
func TestEvaluate(t *testing.T) {
	n := layout.Network{Subnets: prefixes("10.7.0.0/24"), Rules: []layout.Rule{
		{Name: "http", Allow: true, Taps: []string{"t1"}, Peers: prefixes("10.7.0.8/30"), Protocols: []byte{6}, Ports: []layout.Ports{{First: 80, Last: 89}}},
		{Name: "none", Taps: []string{"t1"}, Anyone: true},
		{Name: "no-smtp", Out: true, Taps: []string{"t1"}, Anyone: true, Protocols: []byte{6}, Ports: []layout.Ports{{First: 25, Last: 25}}},
	}}
	for _, tt := range []struct {
		tap, peer string
		protocol  byte
		port      uint16
		out       bool
		rule      string
		passes    bool
	}{
		{"t1", "10.7.0.9", 6, 85, false, "http", true},
		{"t1", "10.7.0.9", 17, 85, false, "none", false},
		{"t1", "10.7.0.9", 6, 90, false, "none", false},
		{"t1", "10.7.0.12", 6, 85, false, "none", false},
		{"t1", "10.7.0.1", 6, 85, false, "", true}, // the gateway
		{"t2", "10.7.0.12", 6, 85, false, "", true},
		{"t1", "10.7.0.9", 6, 25, true, "no-smtp", false},
		{"t1", "10.7.0.9", 6, 26, true, "", true},
	} {
		rule, passes := Evaluate(n, tt.out, Packet{Tap: tt.tap, Peer: netip.MustParseAddr(tt.peer), Protocol: tt.protocol, Port: tt.port})
		if rule != tt.rule || passes != tt.passes {
			t.Errorf("%+v: rule %q, passes=%v", tt, rule, passes)
		}
	}
}

// TestInboundAllowRules checks that exactly the allowed traffic is admitted, including for machines
// on other servers.
func TestInboundAllowRules(t *testing.T) {
	own := []netip.Addr{netip.MustParseAddr("10.7.0.2"), netip.MustParseAddr("fd00::2")}
	rules := []layout.Rule{
		{Allow: true, Addresses: own, Peers: prefixes("192.0.2.0/24", "2001:db8::/64")},
		{Allow: true, Addresses: own, Anyone: true, Protocols: []byte{17}},
		{Addresses: own, Anyone: true},
		{Allow: true, Out: true, Addresses: own, Anyone: true},
		{Allow: true, Anyone: true},
	}
	for _, tt := range []struct {
		network layout.Network
		want    []string
	}{
		{layout.Network{Rules: rules}, []string{"allow to 10.7.0.2 with 192.0.2.0-192.0.2.255", "allow to 10.7.0.2 protocol 17"}},
		{layout.Network{Rules: rules, Isolated: true}, nil},
		{layout.Network{Rules: rules, LAN: "br0"}, nil},
	} {
		var got []string
		for _, j := range inboundAllowRules(tt.network, 4) {
			got = append(got, formatRule(j))
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("isolated=%v LAN=%q: %q, want %q", tt.network.Isolated, tt.network.LAN, got, tt.want)
		}
	}
}

func TestMergeSpans(t *testing.T) {
	for list, want := range map[string]string{
		"10.0.0.0/8 10.1.0.0/16 10.0.0.0/24":  "10.0.0.0-10.255.255.255",
		"10.0.1.0/24 10.0.0.0/24 10.0.3.0/24": "10.0.0.0-10.0.1.255,10.0.3.0-10.0.3.255",
		"128.0.0.0/1 255.255.255.255/32":      "128.0.0.0-255.255.255.255",
		"0.0.0.0/0 10.0.0.1/32":               "0.0.0.0-255.255.255.255",
		"10.0.0.1/32 10.0.0.3/32":             "10.0.0.1,10.0.0.3",
	} {
		var spans []span
		for _, p := range prefixes(strings.Fields(list)...) {
			spans = append(spans, spanOf(p))
		}
		if got := addressesIn(mergeSpans(spans)); got != want {
			t.Errorf("%s: %s, want %s", list, got, want)
		}
	}
}
