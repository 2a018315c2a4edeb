package clusters

import (
	"net/netip"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
)

func TestConsoleSettingsAreValidated(t *testing.T) {
	const directory = "https://acme.example.com/directory"
	st := catalog.NewState()
	st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{ConsoleIp: "192.0.2.100", ConsoleName: "console", AcmeDirectory: directory}}
	st.FloatingIPs.Put("f", &catalogv1.FloatingIP{Meta: &argonv1.Meta{Id: "f", Name: "web"}, Spec: &argonv1.FloatingIPSpec{Ips: []string{"192.0.2.7"}}})
	st.Machines.Put("m", &catalogv1.Machine{Meta: &argonv1.Meta{Id: "m", Name: "web"}, Spec: &argonv1.MachineSpec{Ports: []*argonv1.PublishedPort{{ClusterPort: 8080}}}})
	for i, c := range []struct {
		err  error
		want string
	}{
		{checkConsoleName(st, "server.argon.internal"), "invalid console name"},
		{checkConsoleName(st, "*.example.com"), "invalid console name"},
		{checkConsoleName(st, "192.0.2.1"), "invalid console name"},
		{checkConsoleIP(st, "192.0.2.7"), "floating-ip web has"},
		{networks.CheckAddressUnused(st, resource.Object{}, netip.MustParseAddr("192.0.2.100")), "the console has"},
		{checkACME(&argonv1.Settings{AcmeEmail: "a@example.com"}), "require an ACME directory"},
		{checkACME(&argonv1.Settings{AcmeDirectory: "http://acme.example.com"}), "https"},
		{checkACME(&argonv1.Settings{AcmeDirectory: directory, AcmeHttpPort: 81}), "console name"},
		{checkACME(&argonv1.Settings{AcmeDirectory: directory, ConsoleName: "a", AcmeCaPem: "text"}), "invalid ACME CA"},
		{checkChallengePort(st, 7440), "reserved"},
		{checkChallengePort(st, 8080), "published"},
		{machines.CheckPortsFree(st, "other", []*argonv1.PublishedPort{{ClusterPort: 80}}), "ACME"},
	} {
		if c.err == nil || !strings.Contains(c.err.Error(), c.want) {
			t.Errorf("case %d: got %v, want %q", i, c.err, c.want)
		}
	}
}
