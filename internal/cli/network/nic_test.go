package network

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// The confirmation prompt names the servers whose own addresses would move from the NIC to a
// bridge.
func TestNICWarnings(t *testing.T) {
	server := func(name string, own bool, bridges ...string) *argonv1.ServerView {
		return &argonv1.ServerView{Server: &argonv1.Server{
			Meta: &argonv1.Meta{Name: name}, Roles: record.AllRoles(), Bridges: bridges, Nics: []*argonv1.HostNic{{Name: "eth0", Own: own}, {Name: "eth1"}},
		}}
	}
	servers := []*argonv1.ServerView{server("a", true, "br0"), server("b", false), server("c", true, "br0", "eth0")}
	for name, want := range map[string][]string{
		"eth0": {"its addresses: a, b, c.", "cluster address of these servers: a, c."},
		"eth1": {"its addresses: a, b, c."},
		"br0":  nil,
		"eth7": nil,
	} {
		text := strings.Join(nicWarnings(servers, name), "\n")
		for _, part := range want {
			if !strings.Contains(text, part) {
				t.Errorf("%s: %q does not contain %q", name, text, part)
			}
		}
		if (text == "") != (want == nil) || strings.Contains(text, "cluster address") != (len(want) > 1) {
			t.Errorf("%s: %q", name, text)
		}
	}
}
