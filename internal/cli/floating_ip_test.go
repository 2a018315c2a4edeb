package cli

import (
	"context"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func fakeFloatingIP(name string, spec *argonv1.FloatingIPSpec) *argonv1.FloatingIPView {
	return &argonv1.FloatingIPView{
		FloatingIp: &argonv1.FloatingIP{Meta: &argonv1.Meta{Id: "01A1", Name: name, Created: created}, Spec: spec},
		Network:    "office", Machine: spec.GetTo().GetMachineId(), Server: "s1", UnavailableServers: []string{"s2"},
	}
}

func (f *fakeAPI) CreateFloatingIP(_ context.Context, r *argonv1.CreateFloatingIPRequest) (*argonv1.CreateFloatingIPResponse, error) {
	f.note("%s in %s", r.GetSpec().GetIps(), r.GetSpec().GetNetworkId())
	return respond(&argonv1.CreateFloatingIPResponse{FloatingIp: fakeFloatingIP(r.GetName(), r.GetSpec())})
}

func (f *fakeAPI) SetFloatingIP(_ context.Context, r *argonv1.SetFloatingIPRequest) (*argonv1.SetFloatingIPResponse, error) {
	return respond(&argonv1.SetFloatingIPResponse{FloatingIp: fakeFloatingIP(r.GetName(), &argonv1.FloatingIPSpec{To: r.GetTo()})})
}

func (f *fakeAPI) GetFloatingIP(_ context.Context, r *argonv1.GetFloatingIPRequest) (*argonv1.GetFloatingIPResponse, error) {
	v := fakeFloatingIP(r.GetName(), &argonv1.FloatingIPSpec{Ips: []string{"192.0.2.50"}, To: &argonv1.FloatingIPTarget{MachineId: "web"}})
	v.Server, v.Problem = "", "machine web is not running"
	return respond(&argonv1.GetFloatingIPResponse{FloatingIp: v})
}

func (f *fakeAPI) ListFloatingIPs(context.Context, *argonv1.ListFloatingIPsRequest) (*argonv1.ListFloatingIPsResponse, error) {
	return respond(&argonv1.ListFloatingIPsResponse{FloatingIps: []*argonv1.FloatingIPView{fakeFloatingIP("site", &argonv1.FloatingIPSpec{Ips: []string{"192.0.2.50"}})}})
}

func (f *fakeAPI) RemoveFloatingIP(_ context.Context, r *argonv1.RemoveFloatingIPRequest) (*argonv1.RemoveFloatingIPResponse, error) {
	f.note("rm %s", r.GetName())
	return respond(&argonv1.RemoveFloatingIPResponse{})
}

// A floating IP's target is displayed as it was specified.
func TestFloatingIP(t *testing.T) {
	const create = "floating-ip create site --network office --ip 192.0.2.50 --to "
	for command, want := range map[string]string{
		create + "web":                      " web ",
		create + "web:443":                  " web:443 ",
		create + "web:443/tcp,53,53/udp":    " web:443,53,53/udp ",
		"floating-ip set site --to db:5432": " db:5432 ",
		"floating-ip ls":                    "192.0.2.50",
		"floating-ip show site":             "machine web is not running",
		"floating-ip rm site mail":          "floating IP mail removed",
	} {
		if r := runArgon(serveFake(t, &fakeAPI{}), "", strings.Fields(command)...); r.code != 0 || !strings.Contains(r.out, want) {
			t.Errorf("%s: %+v, want %q", command, r, want)
		}
	}
	for command, want := range map[string]string{
		create + "web:":                          "invalid port",
		create + "web:70000":                     "invalid port",
		create + "web:53/icmp":                   "invalid port",
		"floating-ip set site":                   "--to is missing",
		"floating-ip create site --to web":       "--ip is missing",
		"floating-ip create site --network shop": "--ip is missing",
	} {
		f := &fakeAPI{}
		if r := runArgon(serveFake(t, f), "", strings.Fields(command)...); r.code == 0 || !strings.Contains(r.err, want) || len(f.asked) > 0 {
			t.Errorf("%s: %+v, want %q; requests: %q", command, r, want, f.asked)
		}
	}
}
