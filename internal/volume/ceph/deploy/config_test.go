package deploy

import (
	"strings"
	"testing"
)

func TestMonitorsOfferOnlyProtocolV2(t *testing.T) {
	for address, want := range map[string]string{"192.0.2.1": "[v2:192.0.2.1:3300]", "fd00::1": "[v2:[fd00::1]:3300]"} {
		config := string(Node{Address: address, Monitors: MonHost(address)}.config(""))
		if strings.Contains(config, "v1:") || !strings.HasSuffix(config, "\n[mon]\npublic_addrv = "+want+"\n") {
			t.Errorf("the monitor's address is not only %s:\n%s", want, config)
		}
	}
}
