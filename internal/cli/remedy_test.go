package cli

import (
	"errors"
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/command"
)

// TestRemediesAreValidCommands checks that the command suggested for each remedy action parses, for
// each resource kind that the action applies to.
func TestRemediesAreValidCommands(t *testing.T) {
	// The values are KIND or KIND:ARGUMENT. An action without an entry is tested with a machine.
	targets := map[string]string{
		"LIST":           "app checkpoint client disk floating-ip image machine network profile rule secret server token volume",
		"LIST_SNAPSHOTS": "volume machine",
		"SHOW":           "app checkpoint cluster machine server volume",
		"READ_HELP":      "app secret",
		"CREATE":         "client cluster machine network network:range secret token",
		"RUN_APP_IMAGE":  "app machine",
		"UPDATE":         "floating-ip volume volume:replicas server:roles server:labels cluster:cpu cluster:max-unpacked-image",
		"REMOVE":         "app rule server snapshot volume",
		"START":          "app machine",
		"INSERT_MEDIUM":  "machine:cd machine:floppy",
	}
	// The user replaces these placeholders with values that the flags can parse.
	values := strings.NewReplacer("--replicas N", "--replicas 2", "ROLES", "vote", "LEVEL", "v2", "SIZE", "1GiB", "RANGE", "192.0.2.10-192.0.2.20")
	for number, name := range argonv1.RemedyAction_name {
		if number == 0 {
			continue
		}
		list, ok := targets[strings.TrimPrefix(name, "REMEDY_ACTION_")]
		if !ok {
			list = "machine"
		}
		for target := range strings.FieldsSeq(list) {
			kind, argument, _ := strings.Cut(target, ":")
			lead, line := command.RenderRemedy(&argonv1.Remedy{Action: argonv1.RemedyAction(number), Kind: kind, Name: "web", Argument: argument})
			rest, ok := strings.CutPrefix(values.Replace(line), "argon ")
			if !ok || lead == "" || strings.Contains(lead+line, "{") {
				t.Errorf("%s %s: rendered as %q %q", name, target, lead, line)
				continue
			}
			rest, help := strings.CutPrefix(rest, "help ")
			if err := parseCommand(strings.Fields(rest), !help); err != nil {
				t.Errorf("%s %s: %s: %v", name, target, line, err)
			}
		}
	}
}

func TestErrorLineHasRemedies(t *testing.T) {
	detail, err := connect.NewErrorDetail(&argonv1.ErrorDetail{Remedies: []*argonv1.Remedy{
		{Action: argonv1.RemedyAction_REMEDY_ACTION_DETACH_VOLUME, Kind: "machine", Name: "web", Argument: "db"},
		{Action: 9999, Kind: "machine", Name: "web"}, // An action from a later version is skipped.
		{Action: argonv1.RemedyAction_REMEDY_ACTION_LIST, Kind: "volume"},
	}})
	if err != nil {
		t.Fatal(err)
	}
	refusal := connect.NewWireError(connect.CodeFailedPrecondition, errors.New("volume db is in use"))
	refusal.AddDetail(detail)
	const want = "volume db is in use: detach the volume with `argon machine set web --detach db`, or see `argon volume ls`"
	if got := command.DescribeError(refusal); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
