package cli

import (
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/command"
)

// A setting changes only if its flag is given, and the value "none" clears the setting.
func TestNetworkSet(t *testing.T) {
	for line, want := range map[string]string{
		"set office --gateway 192.0.2.1":                        `name:"office" spec:{bridged:{gateway:"192.0.2.1"}} mask:spec.bridged.gateway`,
		"set office --gateway none --range 192.0.2.7-192.0.2.9": `name:"office" spec:{bridged:{range:"192.0.2.7-192.0.2.9"}} mask:spec.bridged.gateway,spec.bridged.range`,
		"set office --bgp-peer 192.0.2.1 --bgp-as 64512":        `name:"office" spec:{bridged:{bgp_peer:{address:"192.0.2.1" as:64512 own_as:64512}}} mask:spec.bridged.bgp_peer.address,spec.bridged.bgp_peer.as,spec.bridged.bgp_peer.own_as`,
		"set office --bgp-peer none":                            `name:"office" spec:{bridged:{}} mask:spec.bridged.bgp_peer`,
		"rename shop store":                                     `name:"shop" spec:{} new_name:store`,
		"set office":                                            "",
		"set office --bgp-hops 2":                               `name:"office" spec:{bridged:{bgp_peer:{hops:2}}} mask:spec.bridged.bgp_peer.hops`,
		"set office --bgp-as AS64512":                           "",
		"create office --bridge br0 --bgp-peer 192.0.2.1":       "",
		"rename shop":                                           "",
	} {
		api := &fakeAPI{}
		r := runArgon(serveFake(t, api), "", append([]string{"network"}, strings.Fields(line)...)...)
		if want == "" {
			if r.code != command.ExitUsage || len(api.asked) > 0 {
				t.Errorf("%s: exit code %d, requests %q: %s", line, r.code, api.asked, r.err)
			}
			continue
		}
		if got := strings.Join(api.asked, "; "); r.code != command.ExitOK || got != want {
			t.Errorf("%s: exit code %d, request\n%s\nwant\n%s\n%s", line, r.code, got, want, r.err)
		}
	}
}
