package helper

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/network/wireguard"
)

// NewTunnelCommand is what a server runs where the kernel can't encrypt. Nobody else needs it.
func NewTunnelCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "tunnel DEVICE",
		Short:   "Encrypt what comes through a network device",
		Example: "  argon tunnel argonwabcdefghi",
		Args:    command.Takes("DEVICE"),
		Hidden:  true,
		RunE:    func(cmd *cobra.Command, args []string) error { return wireguard.Serve(cmd.Context(), args[0]) },
	}
}
