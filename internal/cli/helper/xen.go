package helper

import (
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/shim"
)

// NewXenShimCommand returns the hidden "argon xen-shim" command, which a server runs for each Xen
// domain.
func NewXenShimCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "xen-shim DIRECTORY", Short: "Manage a Xen domain", Example: "  argon xen-shim /run/argon/machines/ID",
		Hidden: true, Args: command.Takes("DIRECTORY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return shim.Main(cmd.Context(), args[0], slog.New(slog.NewTextHandler(sess.Err, nil)))
		},
	}
}
