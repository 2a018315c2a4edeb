package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewUpgradeCommand returns the "argon upgrade" command.
func NewUpgradeCommand(sess *session.Session) *cobra.Command {
	return command.Group("upgrade", "Plan and finish a rolling upgrade of the cluster", "  argon upgrade check",
		upgradeCheckCommand(sess), upgradeFinishCommand(sess))
}

func upgradeFinishCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:   "finish",
		Short: "Migrate the catalog once all servers are upgraded",
		Long: `Migrates the catalog to the schema of the new version, while workloads keep
running. All servers must be up and run that version. If the schema changes, the
servers can no longer return to the previous version.`,
		Example: "  argon upgrade finish",
		Args:    command.NoArgs,
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			res, err := session.CallWithProgress(ctx, sess, "migrating the catalog", c.Cluster.FinishUpgrade,
				&argonv1.FinishUpgradeRequest{})
			if err == nil {
				fmt.Fprintf(sess.Out, "the catalog has schema version %d\n", res.GetSchemaVersion())
			}
			return err
		}),
	}
}

func upgradeCheckCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Check whether it is safe to upgrade the next server",
		Long: `Checks whether another server's daemon can be upgraded now: every server is
alive, every volume is healthy, and there are enough voters. It prints the
recommended order and the running versions. If the upgrade should wait, the
command fails and prints the reasons.`,
		Example: "  argon upgrade check && ssh s2 systemctl reload argon",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := c.Cluster.CheckUpgrade(ctx, &argonv1.CheckUpgradeRequest{})
		if err != nil {
			return err
		}
		why, order := res.GetReasons(), []upgradeStep{}
		for _, step := range res.GetOrder() {
			order = append(order, upgradeStep{step.GetServer(), step.GetVersion(), step.GetLeader()})
		}
		if *f != output.Table {
			err = output.WriteData(sess.Out, *f, map[string]any{
				"ready": res.GetReady(), "reasons": append([]string{}, why...), "order": order,
				"unfinished": res.GetUnfinished(),
			})
		}
		if !res.GetReady() {
			return errors.Join(err, errors.New("not ready to upgrade the next server: "+strings.Join(why, "; ")))
		}
		if res.GetUnfinished() {
			fmt.Fprintln(sess.Err, "after the last server, run `argon upgrade finish`")
		}
		if *f == output.Table {
			fmt.Fprintln(sess.Out, "ready to upgrade the next server")
			return output.WriteTable(output.NewSheet(sess.Out), order, upgradeColumns)
		}
		return err
	})
	return cmd
}

// upgradeStep describes one server in the ordered list of servers to upgrade.
type upgradeStep struct {
	Server  string `json:"server"`
	Version string `json:"version"`
	Leads   bool   `json:"leads"`
}

var upgradeColumns = []output.Column[upgradeStep]{
	output.Text("server", func(s upgradeStep) string { return s.Server }),
	output.Text("version", func(s upgradeStep) string { return s.Version }),
	{Name: "order", Value: func(s upgradeStep) output.Cell {
		if s.Leads {
			return output.Plain("last (leader)")
		}
		return output.Plain("")
	}},
}
