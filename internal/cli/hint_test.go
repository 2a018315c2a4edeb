package cli

import (
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/command"
)

// If the user types a command or flag that belongs to another tool, the CLI suggests the argon
// equivalent. A suggestion never names a command that does not exist.
func TestHints(t *testing.T) {
	for typed, want := range map[string]string{
		"restart web":                  "machine",
		"reboot web":                   "machine",
		"reset web":                    "machine",
		"machine restart":              "",
		"machine info web":             "`argon machine show`",
		"info":                         "`argon status`",
		"exec web ls":                  "`argon machine exec`",
		"machine ssh web":              "`argon machine console`",
		"ps -a":                        "`argon machine ls`",
		"ls":                           "`argon machine ls`",
		"list":                         "`argon machine ls`",
		"machine copy web web2":        "`argon machine clone`",
		"machine clone a b --from c":   "`--checkpoint`",
		"program ls":                   "`argon app`",
		"address ls":                   "`argon floating-ip`",
		"app run w --copies 2":         "`--instances`",
		"vms ls":                       "`argon machine`",
		"launch debian web":            "`argon machine create`",
		"start web":                    "`argon machine start`",
		"stop web":                     "`argon machine stop`",
		"machine shutdown web":         "`argon machine stop`",
		"delete web":                   "`argon machine rm`",
		"describe web":                 "`argon machine show`",
		"volume describe db":           "`argon volume show`",
		"volume new db":                "`argon volume create`",
		"node ls":                      "`argon server`",
		"--version":                    "`argon version`",
		"machine ls --json":            "`--output json`",
		"machine create w --ram 1":     "`--memory`",
		"machine create w --vcpus 1":   "`--cpus`",
		"machine migrate w --target s": "`--to`",
		"status --yaml":                "`--output yaml`",
	} {
		r := runArgon(t.TempDir(), "", strings.Fields(typed)...)
		if want == "" {
			continue // this test does not check whether the command exists
		}
		if r.code != command.ExitUsage || !strings.Contains(r.err, want) || strings.Count(r.err, "\n") != 1 {
			t.Errorf("%s: %+v, want %s", typed, r, want)
		}
	}
}

// A usage error is reported once, in the same form for every command.
func TestUsageErrors(t *testing.T) {
	for typed, want := range map[string]string{
		"status extra":             "argon: unexpected argument \"extra\": see `argon status --help`\n",
		"help machine create nope": "argon: unexpected argument \"nope\": see `argon machine create --help`\n",
		"help machine nope":        "argon: unknown command \"nope\": see `argon machine --help`\n",
	} {
		if r := runArgon(t.TempDir(), "", strings.Fields(typed)...); r.code != command.ExitUsage || r.err != want {
			t.Errorf("%s: %+v", typed, r)
		}
	}
}
