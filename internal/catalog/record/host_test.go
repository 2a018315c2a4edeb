package record

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestOnlyKnownFirewallCommandsAreSuggested(t *testing.T) {
	for command, want := range map[string]bool{
		"firewall-cmd --reload": true,
		"sysctl net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0": true,
		`nft 'insert rule ip filter FORWARD iifname "br0" oifname "br0" accept'`:            true,
		"argon token create":                                       false,
		"firewall-cmd --reload\nreboot":                            false,
		`nft 'insert rule inet a ';reboot;' iifname "br0" accept'`: false,
	} {
		text := DescribeFirewallConflict(nil, &argonv1.HostFirewallConflict{Command: command})
		if got := strings.Contains(text, command); got != want {
			t.Errorf("%q is suggested: %t, want %t", command, got, want)
		}
	}
}
