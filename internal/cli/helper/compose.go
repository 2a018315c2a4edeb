package helper

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/apply/compose"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewComposeCommand returns the hidden command that a server runs for each uploaded Compose project.
func NewComposeCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: compose.HelperCommand, Short: "Convert a Compose project on behalf of a server", Example: "  argon " + compose.HelperCommand,
		Hidden: true, Args: command.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if status := compose.RunHelper(cmd.Context(), sess.In, output.Raw(sess.Out)); status != 0 {
				return &command.ExitError{Code: status}
			}
			return nil
		},
	}
}
