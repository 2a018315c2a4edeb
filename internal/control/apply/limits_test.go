package apply

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func parseText(text string) ([]*Document, error) {
	return Parse([]*argonv1.ManifestFile{{Name: "f.yaml", Content: []byte(text)}}, false)
}

// YAML aliases must not let a small manifest cause a large allocation, because manifests are parsed
// on a server.
func TestAliasExpansionIsLimited(t *testing.T) {
	const head = "kind: app\nname: a\nspec:\n  template:\n    container:\n      arguments: "
	long := strings.Repeat("A", 4000)
	for name, list := range map[string]string{
		"string": "[&a " + long + strings.Repeat(", *a", 500) + "]",
		"binary": "[&a !!binary " + long + strings.Repeat(", *a", 500) + "]",
		"nested": "[&a " + long + ", &b [*a, *a, *a, *a], &c [*b, *b, *b, *b], [*c, *c, *c, *c]]",
		"cycle":  "&a [*a]",
	} {
		if _, err := parseText(head + list); err == nil || !strings.Contains(err.Error(), "aliases expand") {
			t.Errorf("%s: error = %.200v, want the alias limit", name, err)
		}
	}
	list, err := parseText(head + "&a [x, '*']\n      command: *a\n")
	if err != nil {
		t.Fatal(err)
	}
	if got := list[0].Request.(*argonv1.CreateAppRequest).GetSpec().GetTemplate().GetContainer().GetCommand(); len(got) != 2 {
		t.Errorf("command = %q, want the aliased list", got)
	}
}
