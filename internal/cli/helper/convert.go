package helper

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/apply/compose"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/resource/machines"
)

// NewComposeCommand returns the hidden command that a server runs for each uploaded Compose project.
func NewComposeCommand(sess *session.Session) *cobra.Command {
	return newConvertCommand(sess, compose.HelperCommand, "a Compose project", compose.RunHelper)
}

// NewDefinitionCommand returns the hidden command that a server runs for each imported machine definition.
func NewDefinitionCommand(sess *session.Session) *cobra.Command {
	return newConvertCommand(sess, machines.HelperCommand, "a machine definition", machines.RunHelper)
}

func newConvertCommand(sess *session.Session, name, what string, run func(context.Context, io.Reader, io.Writer) int) *cobra.Command {
	return &cobra.Command{
		Use: name, Short: "Convert " + what + " on behalf of a server", Example: "  argon " + name,
		Hidden: true, Args: command.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if status := run(cmd.Context(), sess.In, output.Raw(sess.Out)); status != 0 {
				return &command.ExitError{Code: status}
			}
			return nil
		},
	}
}
