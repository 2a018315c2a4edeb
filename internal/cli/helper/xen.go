package helper

import (
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/hypervisor/xen"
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

// NewXenCleanupCommand returns the hidden "argon xen-cleanup" command, which systemd runs after the
// supervisor has exited. It destroys the remaining domains before the watchdog would reset the host.
func NewXenCleanupCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "xen-cleanup", Short: "Destroy the Xen domains of a server that has exited", Example: "  argon xen-cleanup",
		Hidden: true, Args: command.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, stop := xen.StartFence(cmd.Context(), slog.New(slog.NewTextHandler(sess.Err, nil)))
			stop()
			return nil
		},
	}
}
