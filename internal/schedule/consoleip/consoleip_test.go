package consoleip

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestPlan(t *testing.T) {
	drain := func(st *catalog.State, ids ...string) {
		for _, id := range ids {
			st.Servers.Get(id).Drain = &argonv1.Drain{}
		}
	}
	for name, c := range map[string]struct {
		change  func(*catalog.State)
		want    string
		problem bool
	}{
		"healthy":      {func(*catalog.State) {}, "b", false},
		"lost":         {func(st *catalog.State) { st.Leases.Delete("b") }, "a", false},
		"removed":      {func(st *catalog.State) { st.Servers.Delete("b") }, "a", false},
		"no vote role": {func(st *catalog.State) { record.SetRole(st.Servers.Get("b"), record.RoleVote, false) }, "a", false},
		"stopping":     {func(st *catalog.State) { st.Servers.Get("b").Stop = &argonv1.ServerStop{}; drain(st, "a", "c") }, "a", false},
		"draining":     {func(st *catalog.State) { drain(st, "a", "b") }, "c", false},
		"all draining": {func(st *catalog.State) { drain(st, "a", "b", "c") }, "b", false},
		"failing":      {func(st *catalog.State) { st.Cluster.Console.IpProblem = "port in use" }, "c", true},
		"other subnet": {func(st *catalog.State) { st.Cluster.Settings.ConsoleIp = "198.51.100.1" }, "", true},
		"unset":        {func(st *catalog.State) { st.Cluster.Settings.ConsoleIp = "" }, "", false},
	} {
		st := catalog.NewState()
		st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{ConsoleIp: "192.0.2.100"}, Console: &argonv1.ConsoleStatus{ServerId: "b"}}
		for _, id := range []string{"a", "b", "c"} {
			st.Servers.Put(id, &argonv1.Server{Roles: record.AllRoles(), VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER, HostAddresses: []string{"192.0.2.1/24"}})
			st.Leases.Put(id, &argonv1.Lease{ServerId: id})
		}
		c.change(st)
		if got, problem := Plan(st, true); got != c.want || (problem != "") != c.problem {
			t.Errorf("%s: got server %q and problem %q, want server %q", name, got, problem, c.want)
		}
	}
}
