package app

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestAllowTunnel(t *testing.T) {
	st := catalog.NewState()
	st.Servers.Put("voter", &argonv1.Server{Meta: &argonv1.Meta{Id: "voter"}, VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER})
	st.Servers.Put("trusted", &argonv1.Server{Roles: record.AllRoles()})
	st.Servers.Put("failed", &argonv1.Server{Roles: record.AllRoles()})
	st.Servers.Put("confined", &argonv1.Server{})
	for _, id := range []string{"voter", "trusted", "confined"} {
		st.Leases.Put(id, &argonv1.Lease{})
		st.Machines.Put("on-"+id, &catalogv1.Machine{InstanceOf: &argonv1.InstanceOf{App: "web"}, Assignment: &catalogv1.Assignment{ServerId: id}})
	}
	for name, tc := range map[string]struct {
		from, to string
		client   bus.Client
		want     bool
	}{
		"instance that is still stopping": {"trusted", "voter", bus.Client{InstanceID: "removed", Account: "web"}, true},
		"bus":                             {"trusted", "voter", bus.Client{Account: "web", Link: true}, true},
		"server without a lease":          {"failed", "voter", bus.Client{Account: "web"}, false},
		"server without the broker":       {"voter", "trusted", bus.Client{Account: "web"}, false},
		"confined: own instance":          {"confined", "voter", bus.Client{InstanceID: "on-confined", Account: "web"}, true},
		"confined: another account":       {"confined", "voter", bus.Client{InstanceID: "on-confined", Account: "bank"}, false},
		"confined: another's instance":    {"confined", "voter", bus.Client{InstanceID: "on-voter", Account: "web"}, false},
		"confined: no account":            {"confined", "voter", bus.Client{}, false},
		"confined: bus":                   {"confined", "voter", bus.Client{InstanceID: "on-confined", Account: "web", Link: true}, false},
	} {
		if got := allowTunnel(st, tc.from, tc.to, tc.client); got != tc.want {
			t.Errorf("%s: got %t, want %t", name, got, tc.want)
		}
	}
}
