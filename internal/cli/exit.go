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
	excluded = regexp.MustCompile(`^if any flags in the group \[.*\] are set none of the others can be; \[(\S+) (\S+).*\] were all set$`)
	together = regexp.MustCompile(`^if any flags in the group \[.*\] are set they must all be set; missing \[(\S+).*\]$`)
	required = regexp.MustCompile(`^required flag\(s\) "(\S+?)".* not set$`)
)

// rewordFlagError rewrites cobra's errors about required and mutually exclusive flags.
func flagsTogether(err error) error {
	text := err.Error()
	if m := excluded.FindStringSubmatch(text); m != nil {
		return &command.UsageError{Text: fmt.Sprintf("--%s and --%s are mutually exclusive", m[1], m[2])}
	}
	for _, missing := range []*regexp.Regexp{together, required} {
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
	if told := (*command.ExitError)(nil); errors.As(err, &told) {
		return told.Code
	}
	if !sess.Started {
		err = flagsTogether(err)
	}
	sess.PrintError(err)
	var wrong *command.UsageError
	if errors.As(err, &wrong) || !sess.Started {
		return command.ExitUsage
	}
	if daemon.Final(err) {
		return command.ExitFinal
	}
	return command.ExitFailed
}

// printErrorDetail prints the server's machine-readable error detail as one line of JSON if the
// command ran with -o json.
func tellReason(sess *session.Session, cmd *cobra.Command, err error) {
	detail, f := client.DetailOf(err), cmd.Flag("output")
	if detail == nil || f == nil || f.Value.String() != string(output.JSON) {
		return
	}
	if data, err := output.ToJSON(detail); err == nil {
		_ = json.NewEncoder(sess.Err).Encode(data) // the exit code already reports the failure
	}
}
