package cliflag

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
)

// AddFormat gives a command the flag -o.
func AddFormat(cmd *cobra.Command) *output.Format {
	f := output.Table
	cmd.Flags().VarP(&f, "output", "o", "how to print: table, json or yaml")
	completion.Words(cmd, "output", "table", "json", "yaml")
	return &f
}
