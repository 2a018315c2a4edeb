package helper

import (
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/network/proxy"
)

// NewProxyCommand returns the hidden "argon proxy" command, which a server runs while the cluster has routes.
func NewProxyCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: proxy.Subcommand + " OPTIONS", Short: "Serve routes on behalf of a server", Example: "  argon proxy {}",
		Hidden: true, Args: command.Takes("OPTIONS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return proxy.Main(cmd.Context(), args[0], slog.New(slog.NewTextHandler(output.Raw(sess.Err), nil)))
		},
	}
}
