package helper

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
)

// NewTPMCommand returns the hidden "argon tpm" command, which a server runs for each guest that has
// a TPM.
func NewTPMCommand() *cobra.Command {
	return &cobra.Command{
		Use: "tpm OPTIONS [COMMAND...]", Short: "Run a guest's TPM", Example: "  argon tpm {} qemu-system-x86_64",
		Hidden: true, DisableFlagParsing: true, Args: cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, args []string) error { return tpm.Main(args) },
	}
}
