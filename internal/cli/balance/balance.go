package balance

import (
	"cmp"
	"context"
	"fmt"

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

// ReplicasFlag is what the cluster's setting is called that says nothing.
const ReplicasFlag = "replicas"

func balanceWord(b argonv1.Balance) string { return cmp.Or(record.Word(b), ReplicasFlag) }

// Settings says what moves by itself, and the limits that were set for that.
func Settings(s *argonv1.Settings) string {
	text := balanceWord(s.GetBalance())
	if hours := s.GetBalanceHours(); hours != "" {
		text += ", in the hours " + hours + " UTC"
	}
	if rate := s.GetBalanceBytesPerSecond(); rate > 0 {
		text += ", " + output.Bytes(rate) + "/s to a server"
	}
	if n := s.GetBalanceLinkMoves(); n > 0 {
		text += fmt.Sprintf(", %d at once into or out of a zone", n)
	}
	return text
}

// NewCommand returns the "argon balance" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("balance", "How evenly full servers are, and what moves for that",
		"  argon balance show\n  argon balance run --dry-run\n  argon cluster set --balance auto",
		showCommand(sess), runCommand(sess))
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "show",
		Short: "Show how full each server is, and what would be better elsewhere",
		Long: `Shows how full each server is, and what would be better elsewhere: machines and
replicas of volumes, with how much fuller their server is than the other one
would be then, and why what does not move by itself does not.

The score is 0 when all servers are alike.`,
		Example: "  argon balance show\n  argon balance show -o json | jq .score",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		return showBalance(ctx, sess, c, *f, false)
	})
	return cmd
}

func showBalance(ctx context.Context, sess *session.Session, c *client.Client, f output.Format, asIfRun bool) error {
	res, err := client.Call(ctx, c.Cluster.ShowBalance, &argonv1.ShowBalanceRequest{AssumeRequested: asIfRun})
	if err != nil {
		return err
	}
	if f != output.Table {
		return output.PrintData(sess.Out, f, res)
	}
	return tellBalance(sess, res)
}

func tellBalance(sess *session.Session, res *argonv1.ShowBalanceResponse) error {
	if err := output.PrintList(sess.Out, output.Table, res.GetServers(), balanceServerColumns); err != nil {
		return err
	}
	fmt.Fprintf(sess.Out, "\nscore %.1f", res.GetScore())
	if len(res.GetMoves()) == 0 {
		fmt.Fprintln(sess.Out, ": there is nothing to move")
		return nil
	}
	fmt.Fprintf(sess.Out, ", %.1f after those of these that may move:\n\n", res.GetScoreAfter())
	if err := output.PrintList(sess.Out, output.Table, res.GetMoves(), balanceMoveColumns); err != nil {
		return err
	}
	if left := res.GetRemainingTime().AsDuration(); left > 0 {
		fmt.Fprintf(sess.Out, "\nabout %s left at the pace of now\n", output.Duration(left))
	}
	if res.GetBlockedReason() != "" {
		fmt.Fprintf(sess.Out, "\nnothing moves now: %s\n", res.GetBlockedReason())
	}
	return nil
}

func percent(part float64) output.Cell { return output.Plain(fmt.Sprintf("%.0f %%", 100*part)) }

var balanceServerColumns = []output.Column[*argonv1.BalanceServer]{
	{Name: "server", Value: func(s *argonv1.BalanceServer) output.Cell { return output.Plain(s.GetServerName()) }},
	{Name: "cpus", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetCpus()) }},
	{Name: "memory", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetMemory()) }},
	{Name: "disk", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetDisk()) }},
	{Name: "cpus used", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetCpusUsed()) }},
	{Name: "memory used", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetMemoryUsed()) }},
	{Name: "network", Value: func(s *argonv1.BalanceServer) output.Cell { return percent(s.GetNetwork()) }},
}

var balanceMoveColumns = []output.Column[*argonv1.BalanceMove]{
	{Name: "what", Value: func(m *argonv1.BalanceMove) output.Cell {
		switch {
		case m.GetVolumeName() != "":
			return output.Plain("volume " + m.GetVolumeName())
		case m.GetImageName() != "":
			return output.Plain("image " + m.GetImageName())
		}
		return output.Plain("machine " + m.GetMachineName())
	}},
	{Name: "from", Value: func(m *argonv1.BalanceMove) output.Cell { return output.Plain(m.GetFromServerName()) }},
	{Name: "to", Value: func(m *argonv1.BalanceMove) output.Cell { return output.Plain(m.GetToServerName()) }},
	{Name: "gain", Value: func(m *argonv1.BalanceMove) output.Cell {
		return output.Plain(cmp.Or(m.GetViolatedRule(), fmt.Sprintf("%.0f %%", m.GetGain())))
	}},
	{Name: "copies", Value: func(m *argonv1.BalanceMove) output.Cell { return output.Plain(humanize.IBytes(m.GetBytes())) }},
	{Name: "moves", Value: func(m *argonv1.BalanceMove) output.Cell {
		if m.GetInProgress() {
			return output.Plain("is on its way")
		}
		return output.Plain(cmp.Or(m.GetSkipReason(), "by itself"))
	}},
}

func runCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Move what would be better elsewhere, once",
		Long: `Moves what ` + "`argon balance show`" + ` proposes, machines that run too, a few at a
time, until servers are evenly full. What is pinned stays.`,
		Example: "  argon balance run --dry-run\n  argon balance run",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	dry := cmd.Flags().Bool("dry-run", false, "only show what would move")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if *dry {
			return showBalance(ctx, sess, c, *f, true)
		}
		res, err := client.Call(ctx, c.Cluster.RunBalance, &argonv1.RunBalanceRequest{})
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
		fmt.Fprintf(sess.Out, "%s to move: `argon balance show` says how far it is\n", english.Plural(len(res.GetMoves()), "thing", ""))
		if res.GetBlockedReason() != "" {
			fmt.Fprintf(sess.Out, "nothing moves now: %s\n", res.GetBlockedReason())
		}
		return nil
	})
	return cmd
}
