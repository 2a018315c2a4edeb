package helper

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/network/wireguard"
)

// NewTunnelCommand returns the hidden "argon tunnel" command, which a server runs if its kernel has
// no WireGuard support.
func NewTunnelCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "tunnel DEVICE",
		Short:   "Run userspace WireGuard on a network device",
		Example: "  argon tunnel argonwabcdefghi",
		Args:    command.Takes("DEVICE"),
		Hidden:  true,
		RunE:    func(cmd *cobra.Command, args []string) error { return wireguard.Serve(cmd.Context(), args[0]) },
	}
}
