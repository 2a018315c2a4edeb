package cli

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
)

// balanceReplicas is what the cluster's setting is called that says nothing.
const balanceReplicas = "replicas"

func balanceWord(b argonv1.Balance) string { return cmp.Or(record.Word(b), balanceReplicas) }

// balanceSettings says what moves by itself, and the limits that were set for that.
func balanceSettings(s *argonv1.Settings) string {
	text := balanceWord(s.GetBalance())
	if hours := s.GetBalanceHours(); hours != "" {
		text += ", in the hours " + hours + " UTC"
	}
	if rate := s.GetBalanceBytesPerSecond(); rate > 0 {
		text += ", " + formatBytes(rate) + "/s to a server"
	}
	if n := s.GetBalanceLinkMoves(); n > 0 {
		text += fmt.Sprintf(", %d at once into or out of a zone", n)
	}
	return text
}

func (a *session) balanceCommand() *cobra.Command {
	return group("balance", "How evenly full servers are, and what moves for that",
		"  argon balance show\n  argon balance run --dry-run\n  argon cluster set --balance auto",
		a.balanceShowCommand(), a.balanceRunCommand())
}

func (a *session) balanceShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "show",
		Short: "Show how full each server is, and what would be better elsewhere",
		Long: `Shows how full each server is, and what would be better elsewhere: machines and
replicas of volumes, with how much fuller their server is than the other one
would be then, and why what does not move by itself does not.

The score is 0 when all servers are alike.`,
		Example: "  argon balance show\n  argon balance show -o json | jq .score",
		Args:    noArgs,
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error { return a.showBalance(ctx, c, *f, false) })
	return cmd
}

func (a *session) showBalance(ctx context.Context, c *client.Client, f format, asIfRun bool) error {
	res, err := client.Call(ctx, c.Cluster.ShowBalance, &argonv1.ShowBalanceRequest{AssumeRequested: asIfRun})
	if err != nil {
		return err
	}
	if f != formatTable {
		return printData(a, f, res)
	}
	return a.tellBalance(res)
}

func (a *session) tellBalance(res *argonv1.ShowBalanceResponse) error {
	if err := printList(a, formatTable, res.GetServers(), balanceServerColumns); err != nil {
		return err
	}
	fmt.Fprintf(a.out, "\nscore %.1f", res.GetScore())
	if len(res.GetMoves()) == 0 {
		fmt.Fprintln(a.out, ": there is nothing to move")
		return nil
	}
	fmt.Fprintf(a.out, ", %.1f after those of these that may move:\n\n", res.GetScoreAfter())
	if err := printList(a, formatTable, res.GetMoves(), balanceMoveColumns); err != nil {
		return err
	}
	if left := res.GetRemainingTime().AsDuration(); left > 0 {
		fmt.Fprintf(a.out, "\nabout %s left at the pace of now\n", formatDuration(left))
	}
	if res.GetBlockedReason() != "" {
		fmt.Fprintf(a.out, "\nnothing moves now: %s\n", res.GetBlockedReason())
	}
	return nil
}

func percent(part float64) cell { return plain(fmt.Sprintf("%.0f %%", 100*part)) }

var balanceServerColumns = []column[*argonv1.BalanceServer]{
	{"server", func(s *argonv1.BalanceServer) cell { return plain(s.GetServerName()) }},
	{"cpus", func(s *argonv1.BalanceServer) cell { return percent(s.GetCpus()) }},
	{"memory", func(s *argonv1.BalanceServer) cell { return percent(s.GetMemory()) }},
	{"disk", func(s *argonv1.BalanceServer) cell { return percent(s.GetDisk()) }},
	{"cpus used", func(s *argonv1.BalanceServer) cell { return percent(s.GetCpusUsed()) }},
	{"memory used", func(s *argonv1.BalanceServer) cell { return percent(s.GetMemoryUsed()) }},
	{"network", func(s *argonv1.BalanceServer) cell { return percent(s.GetNetwork()) }},
}

var balanceMoveColumns = []column[*argonv1.BalanceMove]{
	{"what", func(m *argonv1.BalanceMove) cell {
		switch {
		case m.GetVolumeName() != "":
			return plain("volume " + m.GetVolumeName())
		case m.GetImageName() != "":
			return plain("image " + m.GetImageName())
		}
		return plain("machine " + m.GetMachineName())
	}},
	{"from", func(m *argonv1.BalanceMove) cell { return plain(m.GetFromServerName()) }},
	{"to", func(m *argonv1.BalanceMove) cell { return plain(m.GetToServerName()) }},
	{"gain", func(m *argonv1.BalanceMove) cell {
		return plain(cmp.Or(m.GetViolatedRule(), fmt.Sprintf("%.0f %%", m.GetGain())))
	}},
	{"copies", func(m *argonv1.BalanceMove) cell { return plain(humanize.IBytes(m.GetBytes())) }},
	{"moves", func(m *argonv1.BalanceMove) cell {
		if m.GetInProgress() {
			return plain("is on its way")
		}
		return plain(cmp.Or(m.GetSkipReason(), "by itself"))
	}},
}

func (a *session) balanceRunCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Move what would be better elsewhere, once",
		Long: `Moves what ` + "`argon balance show`" + ` proposes, machines that run too, a few at a
time, until servers are evenly full. What is pinned stays.`,
		Example: "  argon balance run --dry-run\n  argon balance run",
		Args:    noArgs,
	}
	f := addFormat(cmd)
	dry := cmd.Flags().Bool("dry-run", false, "only show what would move")
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if *dry {
			return a.showBalance(ctx, c, *f, true)
		}
		res, err := client.Call(ctx, c.Cluster.RunBalance, &argonv1.RunBalanceRequest{})
		if err != nil {
			return err
		}
		if *f != formatTable {
			return printData(a, *f, res)
		}
		if len(res.GetMoves()) == 0 {
			fmt.Fprintln(a.out, "there is nothing to move")
			return nil
		}
		fmt.Fprintf(a.out, "%s to move: `argon balance show` says how far it is\n", english.Plural(len(res.GetMoves()), "thing", ""))
		if res.GetBlockedReason() != "" {
			fmt.Fprintf(a.out, "nothing moves now: %s\n", res.GetBlockedReason())
		}
		return nil
	})
	return cmd
}
