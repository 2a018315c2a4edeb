package apply

import (
	"slices"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// If a resource is not pruned, the resources that it depends on are not pruned either. Resources
// that depend only on each other, in a cycle, are still pruned.
func TestPruneFollowsDependencies(t *testing.T) {
	shop := map[string]string{"stack": "shop"}
	p := newState()
	for name, group := range map[string]string{"a": "b", "b": "a", "c": "d", "d": "", "e": "f", "f": ""} {
		meta := &argonv1.Meta{Id: name, Name: name, Labels: shop}
		if name == "e" {
			meta.InheritedLabels = []string{"stack"}
		}
		p.add("app", &argonv1.App{
			Meta: meta,
			Spec: &argonv1.AppSpec{Template: &argonv1.MachineSpec{Container: &argonv1.Container{MessagingGroup: group}}},
		})
	}
	removals, warnings, err := p.planPrune([]*Document{read(t, "{kind: app, name: web, spec: {template: {container: {messagingGroup: c}}}}")}, removalScope{selector: shop})
	if err != nil || len(removals) != 2 || removals[0].GetResource().GetName() != "a" || removals[1].GetResource().GetName() != "b" {
		t.Errorf("got removals %v and error %v, want apps a and b", removals, err)
	}
	want := []string{
		"app c is kept, because app web depends on it",
		"app d is kept, because app c depends on it",
		"app e is kept, because it inherited the label stack when it was cloned",
		"app f is kept, because app e depends on it",
	}
	if !slices.Equal(warnings, want) {
		t.Errorf("got warnings %q, want %q", warnings, want)
	}
}
