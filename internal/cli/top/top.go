// Package top implements "argon top", which shows the current resource usage of servers and
// workloads.
package top

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	refreshInterval = 5 * time.Second
	clearScreen     = "\x1b[H\x1b[2J"
)

// NewCommand returns the "argon top" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show the resource usage of servers and workloads",
		Long: `Lists the servers, and then the running machines and app instances in order of
CPU usage. Rates are averages over 20 seconds. CPU is the number of busy CPUs
out of those installed or configured.`,
		Example: `  argon top
  argon top -f --limit 10
  argon top --servers -o json`,
		Args:    command.NoArgs,
		PreRunE: func(cmd *cobra.Command, _ []string) error { return command.Exclusive(cmd, "servers", "limit") },
	}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListUsageRequest{}
	cmd.Flags().Uint32Var(&req.Limit, "limit", 0, "show only the `N` workloads that use the most CPU")
	cmd.Flags().BoolVar(&req.ServersOnly, "servers", false, "show only servers")
	follow := cmd.Flags().BoolP("follow", "f", false, "refresh the list until interrupted")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		for {
			res, err := c.Metrics.ListUsage(ctx, req)
			if err != nil {
				return err
			}
			if *follow && *f == output.Table && output.CanRedraw(sess.Out) {
				fmt.Fprint(output.Raw(sess.Out), clearScreen)
			}
			err = output.PrintList(sess.Out, *f, res.GetUsage(), columns)
			if err != nil || !*follow || backoff.Sleep(ctx, refreshInterval) != nil {
				return err
			}
		}
	})
	return cmd
}

type view = *argonv1.UsageView

var columns = []output.Column[view]{
	output.Text("name", func(v view) string { return record.Qualify(v.GetProject(), v.GetName()) }),
	output.Text("kind", view.GetKind),
	output.Text("server", view.GetServer),
	{Name: "cpu", Value: cpuCell},
	{Name: "memory", Value: func(v view) output.Cell {
		return output.Usage(uint64(v.GetSample().GetMemoryBytes()), v.GetMemoryBytes())
	}},
	rateColumn("read/s", (*argonv1.Sample).GetDiskReadBytesPerSecond),
	rateColumn("write/s", (*argonv1.Sample).GetDiskWrittenBytesPerSecond),
	rateColumn("rx/s", (*argonv1.Sample).GetNetworkReceivedBytesPerSecond),
	rateColumn("tx/s", (*argonv1.Sample).GetNetworkSentBytesPerSecond),
}

func cpuCell(v view) output.Cell {
	text := fmt.Sprintf("%.2f", v.GetSample().GetCpuCores())
	if v.GetCpus() > 0 {
		text += fmt.Sprintf("/%d", v.GetCpus())
	}
	return output.Plain(text)
}

func rateColumn(name string, rate func(*argonv1.Sample) float32) output.Column[view] {
	return output.Text(name, func(v view) string { return output.Bytes(uint64(rate(v.GetSample()))) })
}
