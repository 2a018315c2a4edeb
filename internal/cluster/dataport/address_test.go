package dataport

import (
	"strings"
	"testing"
)

func TestCheckDataAddress(t *testing.T) {
	for address, wantErr := range map[string]string{
		"":          "",
		"eth1":      "specify an IP address",
		"127.0.0.1": "other servers can reach",
		"10.0.0.1":  "is the server's main address",
		"192.0.2.1": "is not an address of this host",
	} {
		err := CheckAddress(t.Context(), address, "10.0.0.1")
		if (err == nil) != (wantErr == "") || err != nil && !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%q: %v, want %q", address, err, wantErr)
		}
	}
}
