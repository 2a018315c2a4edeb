package appplan

import (
	"slices"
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
		if slices.Contains(seen, got) || !slices.Contains(Accounts(st), got) {
			t.Errorf("the %s project has the account %q; earlier: %q; on the bus: %q", id, got, seen, Accounts(st))
		}
		seen = append(seen, got)
	}
}
