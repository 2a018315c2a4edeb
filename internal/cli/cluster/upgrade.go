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
	return command.Group("upgrade", "Help with rolling an upgrade over the cluster", "  argon upgrade check",
		upgradeCheckCommand(sess))
}

func upgradeCheckCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Say whether the daemon of the next server may be replaced",
		Long: `Says whether the daemon of one more server may be replaced now: every server is
alive, every volume is healthy, and enough servers vote. Says in what order, and
which versions run. Fails, with the reasons, while it should wait.`,
		Example: "  argon upgrade check && ssh s2 systemctl reload argon",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := client.Call(ctx, c.Cluster.CheckUpgrade, &argonv1.CheckUpgradeRequest{})
		if err != nil {
			return err
		}
		why, order := res.GetReasons(), []upgradeStep{}
		for _, step := range res.GetOrder() {
			order = append(order, upgradeStep{step.GetServer(), step.GetVersion(), step.GetLeader()})
		}
		if *f != output.Table {
			err = output.WriteData(sess.Out, *f, map[string]any{"ready": res.GetReady(), "reasons": append([]string{}, why...), "order": order})
		}
		if !res.GetReady() {
			return errors.Join(err, errors.New("wait with the next server: "+strings.Join(why, "; ")))
		}
		if *f == output.Table {
			fmt.Fprintln(sess.Out, "the next server may follow")
			return output.WriteTable(output.NewSheet(sess.Out), order, upgradeColumns)
		}
		return err
	})
	return cmd
}

// upgradeStep is a server in the order to go by.
type upgradeStep struct {
	Server  string `json:"server"`
	Version string `json:"version"`
	Leads   bool   `json:"leads"`
}

var upgradeColumns = []output.Column[upgradeStep]{
	{Name: "server", Value: func(s upgradeStep) output.Cell { return output.Plain(s.Server) }},
	{Name: "version", Value: func(s upgradeStep) output.Cell { return output.Plain(s.Version) }},
	{Name: "order", Value: func(s upgradeStep) output.Cell {
		if s.Leads {
			return output.Plain("last: it leads")
		}
		return output.Plain("")
	}},
}
