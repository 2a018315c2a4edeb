package helper

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/filetool"
	"github.com/argon-cluster/argon/internal/app/container/setup"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewShimCommand returns the hidden "argon shim" command, which a server runs for each container.
func NewShimCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:     "shim DIR",
		Short:   "Run the container in the given directory",
		Example: "  argon shim /var/lib/argon/containers/web-1",
		Hidden:  true,
		RunE:    func(_ *cobra.Command, args []string) error { return container.RunShim(args, output.Raw(sess.Err)) },
	}
}

// NewSetupCommand returns the hidden "argon setup" command, which a shim runs to create its container.
func NewSetupCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:     "setup",
		Short:   "Create a container on behalf of a shim",
		Example: "  argon setup",
		Hidden:  true,
		RunE: func(cmd *cobra.Command, args []string) error {
			return setup.Run(cmd.Context(), args, output.Raw(sess.Err))
		},
	}
}

// NewFileToolCommand returns the hidden command that containers run if this executable is also the setup helper.
func NewFileToolCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:                filetool.Subcommand,
		Short:              "Copy files inside a container on behalf of argon cp",
		Example:            "  argon " + filetool.Subcommand + " send /data",
		Hidden:             true,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			return &command.ExitError{Code: filetool.Main(cmd.Context(), args, sess.In, output.Raw(sess.Out), sess.Err)}
		},
	}
}
