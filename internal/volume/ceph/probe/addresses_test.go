package probe

import (
	"encoding/json"
	"slices"
	"testing"
)

func TestAppendAddresses(t *testing.T) {
	const vector = `{"addrvec": [{"type": "v2", "addr": "192.0.2.1:6800", "nonce": 7}]}`
	for name, tc := range map[string]struct {
		dump string
		want []string
	}{
		"monitor":         {`{"mons": [{"addr": "192.0.2.1:6789/0", "public_addrs": ` + vector + `}]}`, []string{"192.0.2.1"}},
		"manager":         {`{"active_addrs": ` + vector + `}`, []string{"192.0.2.1"}},
		"metadata server": {`{"filesystems": [{"mdsmap": {"info": {"gid_1": {"addrs": ` + vector + `}}}}]}`, []string{"192.0.2.1"}},
		"IPv6":            {`{"addr": "[2001:db8::1]:6800"}`, []string{"2001:db8::1"}},
		"stopped OSD":     {`{"osds": [{"public_addrs": {"addrvec": [{"addr": "0.0.0.0:0"}]}}]}`, nil},
	} {
		var dump any
		if err := json.Unmarshal([]byte(tc.dump), &dump); err != nil {
			t.Fatal(err)
		}
		if got := appendAddresses(nil, dump); !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}
