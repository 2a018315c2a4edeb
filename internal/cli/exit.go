package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/daemon"
)

var (
	exclusiveFlagsPattern   = regexp.MustCompile(`^if any flags in the group \[.*\] are set none of the others can be; \[(\S+) (\S+).*\] were all set$`)
	requiredTogetherPattern = regexp.MustCompile(`^if any flags in the group \[.*\] are set they must all be set; missing \[(\S+).*\]$`)
	requiredFlagPattern     = regexp.MustCompile(`^required flag\(s\) "(\S+?)".* not set$`)
)

// rewordFlagError rewrites cobra's errors about required and mutually exclusive flags.
func rewordFlagError(err error) error {
	text := err.Error()
	if m := exclusiveFlagsPattern.FindStringSubmatch(text); m != nil {
		return &command.UsageError{Text: fmt.Sprintf("--%s and --%s are mutually exclusive", m[1], m[2])}
	}
	for _, missing := range []*regexp.Regexp{requiredTogetherPattern, requiredFlagPattern} {
		if m := missing.FindStringSubmatch(text); m != nil {
			return &command.UsageError{Text: fmt.Sprintf("--%s is missing", m[1])}
		}
	}
	return err
}

// exit prints the error, if any, and returns the exit code.
func exit(sess *session.Session, err error) int {
	if err == nil {
		return command.ExitOK
	}
	if exitErr := (*command.ExitError)(nil); errors.As(err, &exitErr) {
		return exitErr.Code
	}
	if !sess.Started {
		err = rewordFlagError(err)
	}
	sess.PrintError(err)
	var wrong *command.UsageError
	if errors.As(err, &wrong) || !sess.Started {
		return command.ExitUsage
	}
	if daemon.IsFatal(err) {
		return command.ExitFinal
	}
	return command.ExitFailed
}

// printErrorDetail prints the server's machine-readable error detail as one line of JSON if the
// command ran with -o json.
func printErrorDetail(sess *session.Session, cmd *cobra.Command, err error) {
	detail, f := client.DetailOf(err), cmd.Flag("output")
	if detail == nil || f == nil || f.Value.String() != string(output.JSON) {
		return
	}
	if data, err := output.ToJSON(detail); err == nil {
		_ = json.NewEncoder(sess.Err).Encode(data) // the exit code already reports the failure
	}
}
