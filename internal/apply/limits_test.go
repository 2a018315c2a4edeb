package apply

import (
	"context"
	"errors"
	"fmt"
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
	if got := list[0].Request.(*argonv1.App).GetSpec().GetTemplate().GetContainer().GetCommand(); len(got) != 2 {
		t.Errorf("command = %q, want the aliased list", got)
	}
}

func TestRequestIsLimitedAsAWhole(t *testing.T) {
	const app = "{kind: app, name: a, spec: {template: {container: {arguments: [&a %s%s]}}}}\n---\n"
	expanding := fmt.Sprintf(app, strings.Repeat("x", 1000), strings.Repeat(", *a", 90))
	for want, text := range map[string]string{
		"when parsed":        strings.Repeat(expanding, 200),
		"too many documents": strings.Repeat("a\n---\n", maxDocuments),
		"must be a map":      strings.Repeat("a\n---\n", 1000),
		"image: too long":    "{kind: volume, name: a, image: " + strings.Repeat("x", 5000) + "}",
		"line 5: key":        "{kind: volume, name: a}\n---\nkind: volume\nname: b\nname: c",
	} {
		_, err := parseText(text)
		if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Count(got, "\n") >= maxProblems {
			t.Errorf("error = %.200s, want at most %d lines with %q", got, maxProblems, want)
		}
	}
}

func TestCanceledPlanStops(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := (Service{}).dryRun(ctx, nil, nil, make([]Step, 1)); !errors.Is(err, context.Canceled) {
		t.Errorf("error = %v, want the cancellation", err)
	}
}
