package helper

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/setup"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewShimCommand is what a server runs for each container. Nobody else needs it.
func NewShimCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:     "keeper DIR",
		Short:   "Run the container whose directory this is",
		Example: "  argon keeper /var/lib/argon/containers/web-1",
		Hidden:  true,
		RunE:    func(_ *cobra.Command, args []string) error { return container.RunShim(args, output.Raw(sess.Err)) },
	}
}

// NewSetupCommand is what a keeper runs at first.
func NewSetupCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:     "setup",
		Short:   "Make the container that a keeper asks for",
		Example: "  argon maker",
		Hidden:  true,
		RunE: func(cmd *cobra.Command, args []string) error {
			return setup.Run(cmd.Context(), args, output.Raw(sess.Err))
		},
	}
}
