package network

import (
	"testing"
)

func TestParsePeer(t *testing.T) {
	for as, want := range map[string]string{
		"64512":       "192.0.2.1, AS 64512 (servers: AS 64512)",
		"64512:64513": "192.0.2.1, AS 64513 (servers: AS 64512)",
		"64512:":      "",
		"AS64512":     "",
		"4294967296":  "",
	} {
		p, err := (&peerFlags{address: "192.0.2.1", as: as}).parse()
		if (err != nil) != (want == "") || err == nil && peerText(p) != want {
			t.Errorf("--bgp-as %q: %v, %v; want %q", as, peerText(p), err, want)
		}
	}
	if p, err := (&peerFlags{}).parse(); p != nil || err != nil {
		t.Errorf("no peer: %v, %v", p, err)
	}
}
