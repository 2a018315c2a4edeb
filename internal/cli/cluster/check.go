package cluster

import (
	"context"
	"fmt"
	"io"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/resource/invariant"
)

func checkCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Check the cluster for inconsistent records and leaked resources",
		Long: `Checks the catalog and every live server for invalid records, dangling
references, duplicate addresses and leaked resources. It changes nothing, and
fails if it finds a violation. Warnings and pending work do not make it fail.`,
		Example: "  argon cluster check\n  argon cluster check --grace 2m -o json",
		Args:    command.NoArgs,
	}
	format := cliflag.AddFormat(cmd)
	grace := cmd.Flags().Duration("grace", invariant.DefaultGrace, "how long a violation must persist to be reported")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		req := &argonv1.CheckClusterRequest{Grace: durationpb.New(*grace)}
		res, err := session.CallWithProgress(ctx, sess, "checking the cluster", c.Cluster.CheckCluster, req)
		if err != nil {
			return err
		}
		return printFindings(sess.Out, *format, res.GetFindings())
	})
	return cmd
}

// printFindings prints the findings, and returns an error if any of them is a violation.
func printFindings(w io.Writer, format output.Format, findings []*argonv1.Finding) error {
	if len(findings) == 0 && format == output.Table {
		_, err := fmt.Fprintln(w, "no problems found")
		return err
	}
	if err := output.PrintList(w, format, findings, findingColumns); err != nil {
		return err
	}
	if n := len(invariant.Violations(findings)); n > 0 {
		return fmt.Errorf("the check found %s", english.Plural(n, "violation", ""))
	}
	return nil
}

var findingColumns = []output.Column[*argonv1.Finding]{
	output.Text("level", func(f *argonv1.Finding) string { return record.FormatEnum(f.GetLevel()) }),
	output.Text("invariant", (*argonv1.Finding).GetInvariant),
	output.Text("kind", (*argonv1.Finding).GetKind),
	output.Text("name", (*argonv1.Finding).GetName),
	output.Text("message", (*argonv1.Finding).GetMessage),
}
