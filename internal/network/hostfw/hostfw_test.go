package hostfw

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

func testNetworks() []layout.Network {
	return []layout.Network{{
		ID: "n", Number: 1, Subnets: []netip.Prefix{netip.MustParsePrefix("10.7.0.0/24")},
		Servers: []netip.Addr{netip.MustParseAddr("192.0.2.2")}, Underlay: layout.Underlay{Local: netip.MustParseAddr("192.0.2.1")},
	}}
}

func shell(t *testing.T, h *networktest.Host, script string) (out string) {
	t.Helper()
	h.Do(func() (err error) {
		out, err = run(t.Context(), script, "sh", "-e")
		return err
	})
	return out
}

// TestConflicts checks the reported traffic, and that the suggested commands resolve the conflicts.
func TestConflicts(t *testing.T) {
	const input, forward = "type filter hook input priority 0; ", "type filter hook forward priority 0; "
	for chain, want := range map[string]string{
		forward:                 "",
		forward + "policy drop": "routed routed",
		forward + "ct state established,related accept; reject":                                                                 "routed",
		forward + `iifname "docker0" drop; meta mark 1 drop`:                                                                    "",
		forward + "policy drop; meta mark 1 accept":                                                                             "",
		input + "policy drop; iif lo accept; ct state vmap { established: accept, invalid: drop }; tcp dport { 22, 80 } accept": "tunnel gateway",
		input + "policy drop; ip saddr { 192.0.2.0/25, 10.0.0.0/8 } accept":                                                     "gateway",
		input + "policy drop; udp dport { 53, 67 } accept; udp dport 7440-7446 accept":                                          "",
		input + `iifname vmap { "argonb1": jump deny }`:                                                                         "gateway",
	} {
		h, r := networktest.NewHost(t), New(testNetworks, nil)
		shell(t, h, "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables || true\nnft 'table inet host { chain deny { drop; }; chain base { "+chain+"; }; }'")
		h.Do(func() error { return r.reconcile(t.Context()) })
		var got []string
		for _, c := range r.Conflicts() {
			got = append(got, record.FormatEnum(c.GetTraffic()))
			shell(t, h, c.GetCommand())
			if text := record.DescribeFirewallConflict(nil, c); !strings.Contains(text, c.GetCommand()) {
				t.Errorf("%q lacks the command %q", text, c.GetCommand())
			}
		}
		h.Do(func() error { return r.reconcile(t.Context()) })
		if strings.Join(got, " ") != want || len(r.Conflicts()) > 0 {
			t.Errorf("%s: conflicts %v, want %q; after the commands: %v", chain, got, want, r.Conflicts())
		}
	}
}

func TestIPTables(t *testing.T) {
	for _, iptables := range []string{"iptables-nft", "iptables-legacy"} {
		h, r := networktest.NewHost(t), New(testNetworks, nil)
		before := shell(t, h, iptables+" -w -P FORWARD DROP; "+iptables+" -w -S")
		for _, change := range []string{"-S", "-F FORWARD", "-F"} {
			shell(t, h, iptables+" -w "+change)
			h.Do(func() error { return r.reconcile(t.Context()) })
			listing := shell(t, h, iptables+" -w -S")
			if !strings.Contains(listing, "-A FORWARD -j ARGON-FORWARD") || strings.Contains(listing, "ARGON-INPUT") || len(r.Conflicts()) > 0 {
				t.Errorf("after %s %s: conflicts %v, rules:\n%s", iptables, change, r.Conflicts(), listing)
			}
			h.Do(func() error {
				if changes := iptablesChanges(strings.Split(listing, "\n"), iptablesRules(nil)); len(changes) > 0 {
					return fmt.Errorf("%s does not converge: %q", iptables, changes)
				}
				return nil
			})
		}
		h.Do(func() error { return Clear(t.Context()) })
		if after := shell(t, h, iptables+" -w -S"); after != before {
			t.Errorf("rules of %s after Clear:\n%s", iptables, after)
		}
	}
}
