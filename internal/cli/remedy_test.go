package cli

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// TestRemediesAreValidCommands checks that the commands that the CLI suggests after an error are
// syntactically valid. It tests each RemedyAction with every resource kind to which the action
// applies.
func TestRemediesAreValidCommands(t *testing.T) {
	// targets maps each suggested action to the resource kinds to test it with, each written as
	// KIND or KIND:ARGUMENT. An action without an entry is tested with a machine. A trailing "?"
	// means that the suggestion names a command but omits its arguments.
	targets := map[string]string{
		"LIST":            "app checkpoint client disk floating-ip image machine network profile firewall-rule secret server token volume",
		"LIST_SNAPSHOTS":  "volume machine",
		"SHOW":            "app checkpoint cluster cluster:settings machine network server volume",
		"READ_HELP":       "app secret",
		"CREATE":          "client cluster machine network network:range secret token",
		"RUN_APP_IMAGE":   "app machine",
		"UPDATE":          "floating-ip volume volume:replicas server:roles server:labels cluster:cpu cluster:max-unpacked-image cluster:balance-auto cluster:balance? volume:fewer-replicas? volume:storage? floating-ip:ports?",
		"REMOVE":          "app client disk? firewall-rule server snapshot volume",
		"RESUME":          "machine cluster",
		"CONFIRM_OFF":     "server",
		"START":           "app machine",
		"INSERT_MEDIUM":   "machine:cd machine:floppy",
		"FLATTEN":         "volume volume:clones?",
		"RESTORE":         "cluster record",
		"PROMOTE":         "volume volume:stale",
		"ADD_DISK":        "disk:missing? disk:adopted? disk:orphaned?",
		"REMOVE_LOST":     "disk? server? volume",
		"LIST_EVENTS":     "volume volume:scrub",
		"SET_CPU_LEVEL":   "cluster:auto cluster:v3",
		"PUBLISH_PORT":    "machine?",
		"CHANGE_HARDWARE": "machine:hardware=legacy,disk-bus=ide,chipset=pc",
	}
	// The suggested commands contain placeholders. Replace them, as a user would, with values that
	// the flags can parse.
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
			target, partial := strings.CutSuffix(target, "?")
			kind, argument, _ := strings.Cut(target, ":")
			phrase := command.RenderRemedy(&argonv1.Remedy{Action: argonv1.RemedyAction(number), Kind: kind, Name: "web", Argument: argument})
			_, line, _ := strings.Cut(phrase, "`")
			line, _, _ = strings.Cut(line, "`")
			rest, ok := strings.CutPrefix(values.Replace(line), "argon ")
			if !ok || phrase == "`"+line+"`" || strings.Contains(phrase, "{") {
				t.Errorf("%s %s: rendered as %q", name, target, phrase)
				continue
			}
			rest, help := strings.CutPrefix(rest, "help ")
			if err := parseCommand(strings.Fields(rest), !help && !partial); err != nil {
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

func TestRemedyDefaults(t *testing.T) {
	for want, r := range map[string]*argonv1.Remedy{
		"`argon firewall ls`":             {Action: argonv1.RemedyAction_REMEDY_ACTION_LIST, Kind: "firewall-rule"},
		"`argon snapshot rm VOLUME NAME`": {Action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE, Kind: "snapshot"},
		"--add-import-allow HOST:PORT`":   {Action: argonv1.RemedyAction_REMEDY_ACTION_ALLOW_IMPORT, Kind: "cluster"},
	} {
		if got := command.RenderRemedy(r); !strings.HasSuffix(got, want) {
			t.Errorf("got %q, want the suffix %q", got, want)
		}
	}
}

// The CLI appends the suggested commands to each warning or problem from the server, regardless of
// which response field contains it.
func TestResponsesHaveRemedies(t *testing.T) {
	st := resourcetest.NewState("a", "b")
	st.Servers.Get("a").Disks = []*argonv1.Disk{{Name: "d1", Problem: record.DiskNotFound}}
	db := resourcetest.PutVolume(st, "db")
	m := &catalogv1.Machine{Spec: &argonv1.MachineSpec{VolumeIds: []string{"db"}}, Status: &catalogv1.MachineStatus{}}
	machine := func(reason string) *argonv1.Machine {
		m.Status.Reason = reason
		return apiview.Machine(st, m)
	}
	warnings := apiview.Hints(apiview.Warnings(st.Relink()))
	status := &argonv1.StatusResponse{Warnings: resource.Texts(warnings), Hints: resource.Actionable(warnings...)}
	for want, res := range map[string]proto.Message{
		"server c is down: start it, or `argon server rm --force` it if it is permanently lost":                                                 status,
		"not found: connect it and run `argon disk add`, or run `argon disk rm` if it is lost":                                                  &argonv1.GetServerResponse{Server: apiview.Server(st, st.Servers.Get("a"))},
		"no replica is in sync: if none can come back, `argon volume promote db SERVER` trusts a stale one and loses the writes that it missed": apiview.Volume(st, db),
		"volume db has no in-sync replica: see `argon volume show db`":                                                                          proto.CloneOf(machine(record.NoInSyncReplica(db))),
		record.UntrustedError(db).Error() + ": let servers mount the volume with `argon volume trust db`":                                       proto.CloneOf(machine(record.UntrustedError(db).Error())),
	} {
		res = proto.Clone(res)
		call := command.HintInterceptor{}.WrapUnary(func(context.Context, connect.AnyRequest) (connect.AnyResponse, error) {
			return anyResponse{message: res}, nil
		})
		if _, err := call(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		if got := prototext.Format(res); !strings.Contains(got, strconv.Quote(want)) || strings.Contains(got, "hints") {
			t.Errorf("want %q and no hints in:\n%s", want, got)
		}
	}
}

type anyResponse struct {
	connect.AnyResponse
	message proto.Message
}

func (r anyResponse) Any() any { return r.message }
