package app

import (
	"cmp"
	"encoding/json"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/output"
)

// hookFlags holds the flags for the commands that quiesce an app for a backup.
type hookFlags struct {
	before, after string
	timeout       time.Duration
}

func (h *hookFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&h.before, "backup-before", "",
		"run this shell `COMMAND` in each instance before a backup takes its snapshots; an empty value removes the hook")
	f.StringVar(&h.after, "backup-after", "",
		"run this shell `COMMAND` in each instance after a backup has taken its snapshots or has failed; it may run more than once")
	f.DurationVar(&h.timeout, "backup-timeout", 0, "time limit of each backup hook (default 1m)")
}

// read changes the given hooks and keeps the others. Removing the last hook also removes the timeout.
func (h *hookFlags) read(given func(string) bool, s *argonv1.AppSpec) {
	hooks := cmp.Or(s.GetBackupHooks(), &argonv1.BackupHooks{})
	if given("backup-before") {
		hooks.Before = shellCommand(h.before)
	}
	if given("backup-after") {
		hooks.After = shellCommand(h.after)
	}
	if given("backup-timeout") {
		hooks.Timeout = durationpb.New(h.timeout)
	}
	if s.BackupHooks = hooks; len(hooks.Before)+len(hooks.After) == 0 && h.timeout == 0 {
		s.BackupHooks = nil
	}
}

// shellCommand returns the arguments that run a script, or nil for an empty script. As in a Dockerfile,
// a JSON array is run without a shell.
func shellCommand(script string) []string {
	if args := []string(nil); json.Unmarshal([]byte(script), &args) == nil && len(args) > 0 {
		return args
	}
	if script == "" {
		return nil
	}
	return []string{"/bin/sh", "-c", script}
}

func formatHooks(v *argonv1.App) string {
	var list []string
	add := func(name string, words ...string) {
		if len(words) > 0 {
			list = append(list, name+": "+strings.TrimPrefix(strings.Join(words, " "), "/bin/sh -c "))
		}
	}
	hooks := v.GetSpec().GetBackupHooks()
	add("before", hooks.GetBefore()...)
	add("after", hooks.GetAfter()...)
	if timeout := hooks.GetTimeout().AsDuration(); timeout != 0 {
		add("timeout", output.Duration(timeout))
	}
	return strings.Join(list, ", ")
}
