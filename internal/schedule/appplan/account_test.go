package appplan

import (
	"slices"
	"strconv"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestProjectDoesNotInheritTheAccountsOfItsNamesake(t *testing.T) {
	meta := &argonv1.Meta{Id: "A", Name: "orders", Project: "corp"}
	instance := &catalogv1.Machine{Meta: meta, InstanceOf: &argonv1.InstanceOf{App: "orders"}}
	var seen []string
	for _, id := range []string{"first", "second"} {
		st := catalog.NewState()
		st.Projects.Put(id, &catalogv1.Project{Meta: &argonv1.Meta{Id: id, Name: "corp"}})
		st.Apps.Put("A", &catalogv1.App{Meta: meta})
		got := Account(st, instance)
		if slices.Contains(seen, got) || !slices.Contains(Accounts(st, "corp"), got) {
			t.Errorf("the %s project has the account %q; earlier: %q; on the bus: %q", id, got, seen, Accounts(st, "corp"))
		}
		if other := Accounts(st, ""); len(other) > 0 {
			t.Errorf("a bus of another project has the accounts %q", other)
		}
		seen = append(seen, got)
	}
}

func TestBrokerServer(t *testing.T) {
	st := catalog.NewState()
	for _, id := range []string{"a", "b", "witness", "worker"} {
		s := &argonv1.Server{Meta: &argonv1.Meta{Id: id}, Witness: id == "witness"}
		if id != "worker" {
			s.VoterRole = argonv1.VoterRole_VOTER_ROLE_VOTER
		}
		st.Servers.Put(id, s)
		st.Leases.Put(id, &argonv1.Lease{})
	}
	for _, step := range []struct {
		failed string
		want   []string
	}{
		{"", []string{"a", "b"}},
		{"a", []string{"b"}},
		{"b", []string{"witness"}},
		{"witness", []string{"a", "b"}}, // Workloads may run without leases while high availability is paused.
	} {
		st.Leases.Delete(step.failed)
		var used []string
		for project := range 100 {
			used = append(used, BrokerServer(st, strconv.Itoa(project)))
		}
		slices.Sort(used)
		if used = slices.Compact(used); !slices.Equal(used, step.want) {
			t.Errorf("after %q failed, the brokers are on %v, want %v", step.failed, used, step.want)
		}
	}
}
