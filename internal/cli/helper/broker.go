package helper

import (
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewBrokerCommand returns the hidden "argon broker" command, which a voter runs for a project that uses messaging.
func NewBrokerCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: bus.BrokerCommand, Short: "Relay a project's NATS messages on behalf of a server", Example: "  argon broker",
		Hidden: true, Args: command.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return bus.BrokerMain(cmd.Context(), slog.New(slog.NewTextHandler(output.Raw(sess.Err), nil)))
		},
	}
}
