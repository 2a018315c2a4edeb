package balance

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// ReplicasFlag is the --balance value that selects the default rebalancing mode.
const ReplicasFlag = "replicas"

// Settings formats the automatic rebalancing mode and its limits.
func Settings(s *argonv1.Settings) string {
	text := cmp.Or(record.FormatEnum(s.GetBalance()), ReplicasFlag)
	if hours := s.GetBalanceHours(); hours != "" {
		text += ", during " + hours + " UTC"
	}
	if rate := s.GetBalanceBytesPerSecond(); rate > 0 {
		text += ", " + output.Bytes(rate) + "/s per server"
	}
	if n := s.GetBalanceLinkMoves(); n > 0 {
		text += fmt.Sprintf(", %d concurrent moves into or out of a zone", n)
	}
	return text
}

// NewCommand returns the "argon balance" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("balance", "Inspect and rebalance server load",
		"  argon balance show\n  argon balance run --dry-run\n  argon cluster set --balance auto",
		showCommand(sess), runCommand(sess))
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "show",
		Short: "Show server utilization and proposed rebalancing moves",
		Long: `Shows the utilization of each server and the proposed moves of machines and
volume replicas. Each move names the column that it improves most, with the
values before and after on both servers. A move can also improve data locality
or satisfy a placement rule, even if that raises the score. A move that will not
happen automatically is listed with the reason.

The score covers all columns, and is 0 when all servers are equally loaded.`,
		Example: "  argon balance show\n  argon balance show -o json | jq .score",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		return showBalance(ctx, sess, c, *f, false)
	})
	return cmd
}

func showBalance(ctx context.Context, sess *session.Session, c *client.Client, f output.Format, assumeRequested bool) error {
	res, err := c.Cluster.ShowBalance(ctx, &argonv1.ShowBalanceRequest{AssumeRequested: assumeRequested})
	if err != nil {
		return err
	}
	if f != output.Table {
		return output.PrintData(sess.Out, f, res)
	}
	return printBalance(sess, res)
}

func printBalance(sess *session.Session, res *argonv1.ShowBalanceResponse) error {
	if err := output.PrintList(sess.Out, output.Table, res.GetServers(), balanceServerColumns); err != nil {
		return err
	}
	fmt.Fprintf(sess.Out, "\nscore %.1f", res.GetScore())
	if len(res.GetMoves()) == 0 {
		fmt.Fprintln(sess.Out, ": there is nothing to move")
		return nil
	}
	fmt.Fprintf(sess.Out, ", %.1f after the eligible moves:\n\n", res.GetScoreAfter())
	if err := output.PrintList(sess.Out, output.Table, res.GetMoves(), balanceMoveColumns); err != nil {
		return err
	}
	if left := res.GetRemainingTime().AsDuration(); left > 0 {
		fmt.Fprintf(sess.Out, "\nabout %s left at the current rate\n", output.Duration(left))
	}
	if res.GetBlockedReason() != "" {
		fmt.Fprintf(sess.Out, "\nrebalancing is blocked: %s\n", res.GetBlockedReason())
	}
	return nil
}

func percent(part float64) output.Cell { return output.Plain(fmt.Sprintf("%.0f %%", 100*part)) }

// change formats a utilization before and after a move.
func change(before, after float64) output.Cell {
	if before == after {
		return output.Plain("")
	}
	return output.Plain(fmt.Sprintf("%.0f → %.0f %%", 100*before, 100*max(0, after)))
}

var balanceServerColumns = []output.Column[*argonv1.BalanceServer]{
	output.Text("server", (*argonv1.BalanceServer).GetServerName),
	{Name: "cpus", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetCpus()) }},
	{Name: "memory", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetMemory()) }},
	{Name: "disk allocated", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetDiskAllocated()) }},
	{Name: "cpus used", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetCpusUsed()) }},
	{Name: "memory used", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetMemoryUsed()) }},
	{Name: "disk used", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetDisk()) }},
	{Name: "network", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetNetwork()) }},
}

var balanceMoveColumns = []output.Column[*argonv1.BalanceMove]{
	{Name: "resource", Value: func(m *argonv1.BalanceMove) output.Cell {
		switch {
		case m.GetVolumeName() != "":
			return output.Plain("volume " + m.GetVolumeName())
		case m.GetImageName() != "":
			return output.Plain("image " + m.GetImageName())
		}
		return output.Plain("machine " + m.GetMachineName())
	}},
	output.Text("from", (*argonv1.BalanceMove).GetFromServerName),
	output.Text("to", (*argonv1.BalanceMove).GetToServerName),
	{Name: "improves", Value: func(m *argonv1.BalanceMove) output.Cell {
		if m.GetImproves() == "disk" {
			return output.Plain("disk used")
		}
		return output.Plain(cmp.Or(m.GetViolatedRule(), strings.ReplaceAll(m.GetImproves(), "_", " ")))
	}},
	{Name: "on source", Value: func(m *argonv1.BalanceMove) output.Cell { return change(m.GetFromBefore(), m.GetFromAfter()) }},
	{Name: "on target", Value: func(m *argonv1.BalanceMove) output.Cell { return change(m.GetToBefore(), m.GetToAfter()) }},
	output.Text("size", func(m *argonv1.BalanceMove) string { return humanize.IBytes(m.GetBytes()) }),
	{Name: "status", Value: func(m *argonv1.BalanceMove) output.Cell {
		if m.GetInProgress() {
			return output.Plain("in progress")
		}
		return output.Plain(cmp.Or(m.GetSkipReason(), "automatic"))
	}},
}

func runCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Rebalance the cluster once",
		Long: `Performs the moves that ` + "`argon balance show`" + ` proposes, a few at a time,
until the servers are evenly loaded. Running machines are live-migrated.
Pinned machines are not moved.`,
		Example: "  argon balance run --dry-run\n  argon balance run",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	dry := cmd.Flags().Bool("dry-run", false, "show the rebalancing moves without performing them")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if *dry {
			return showBalance(ctx, sess, c, *f, true)
		}
		res, err := c.Cluster.RunBalance(ctx, &argonv1.RunBalanceRequest{})
		if err != nil {
			return err
		}
		if *f != output.Table {
			return output.PrintData(sess.Out, *f, res)
		}
		if len(res.GetMoves()) == 0 {
			fmt.Fprintln(sess.Out, "there is nothing to move")
			return nil
		}
		fmt.Fprintf(sess.Out, "%s planned: run `argon balance show` to see the progress\n", english.Plural(len(res.GetMoves()), "move", ""))
		if res.GetBlockedReason() != "" {
			fmt.Fprintf(sess.Out, "rebalancing is blocked: %s\n", res.GetBlockedReason())
		}
		return nil
	})
	return cmd
}
