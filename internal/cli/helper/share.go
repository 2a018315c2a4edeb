package helper

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/share/archive"
)

// NewShareArchiveCommand returns the hidden command that a backup job runs for a share in CephFS.
func NewShareArchiveCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: archive.HelperCommand, Short: "Archive or restore a share's files on behalf of a server",
		Example: "  argon " + archive.HelperCommand,
		Hidden:  true, Args: command.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := archive.Serve(cmd.Context(), sess.In, output.Raw(sess.Out)); err != nil {
				fmt.Fprintln(sess.Err, err)
				return &command.ExitError{Code: 1}
			}
			return nil
		},
	}
}
