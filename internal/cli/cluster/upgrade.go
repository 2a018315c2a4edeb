package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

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
		s, err := client.Call(ctx, c.Cluster.Status, &argonv1.StatusRequest{})
		if err != nil {
			return err
		}
		why, order := mustWait(s), upgradeOrder(s)
		if *f != output.Table {
			err = output.WriteData(sess.Out, *f, map[string]any{"ready": len(why) == 0, "reasons": append([]string{}, why...), "order": order})
		}
		if len(why) > 0 {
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

// mustWait says what speaks against taking another server's daemon away now.
func mustWait(s *argonv1.StatusResponse) []string {
	var why []string
	if s.GetState() != argonv1.ClusterState_CLUSTER_STATE_READY {
		why = append(why, cmp.Or(s.GetDetail(), "this server is "+record.Word(s.GetState())))
	}
	for _, v := range s.GetServers() {
		if !v.GetAlive() {
			why = append(why, fmt.Sprintf("server %s is down", v.GetServer().GetMeta().GetName()))
		}
	}
	if n := s.GetVolumesDegraded(); n > 0 {
		why = append(why, fmt.Sprintf("not healthy: %d of %s: see `argon volume ls`", n, english.Plural(int(s.GetVolumesTotal()), "volume", "")))
	}
	if s.GetLeaderId() == "" {
		why = append(why, "nobody leads the cluster")
	}
	return why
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

// upgradeOrder lists the servers in the order to go by, the leader last.
func upgradeOrder(s *argonv1.StatusResponse) []upgradeStep {
	steps, last := []upgradeStep{}, []upgradeStep{}
	for _, v := range s.GetServers() {
		m := v.GetServer()
		step := upgradeStep{Server: m.GetMeta().GetName(), Version: m.GetVersion(), Leads: m.GetMeta().GetId() == s.GetLeaderId()}
		if step.Leads {
			last = append(last, step)
			continue
		}
		steps = append(steps, step)
	}
	return append(steps, last...)
}
