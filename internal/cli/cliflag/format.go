package cliflag

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
)

// AddFormat adds the --output (-o) flag to a command.
func AddFormat(cmd *cobra.Command) *output.Format {
	f := output.Table
	cmd.Flags().VarP(&f, "output", "o", "output format: table, json or yaml")
	completion.Words(cmd, "output", "table", "json", "yaml")
	return &f
}
