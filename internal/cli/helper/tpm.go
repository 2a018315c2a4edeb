package helper

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
)

// NewTPMCommand is what a server runs for a guest that has a TPM. Nobody else needs it.
func NewTPMCommand() *cobra.Command {
	return &cobra.Command{
		Use: "tpm OPTIONS [COMMAND...]", Short: "Keep a guest's TPM", Example: "  argon tpm {} qemu-system-x86_64",
		Hidden: true, DisableFlagParsing: true, Args: cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, args []string) error { return tpm.Main(args) },
	}
}
