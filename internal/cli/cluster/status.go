package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/disk"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/server"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/store"
)

// NewStatusCommand returns the "argon status" command.
func NewStatusCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the cluster's status from this server's view",
		Example: `  argon status
  argon status -o json | jq -r .state`,
		Args: command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		s, err := c.Cluster.Status(ctx, &argonv1.StatusRequest{})
		if err != nil {
			return err
		}
		if *f != output.Table {
			return output.PrintData(sess.Out, *f, s)
		}
		return printStatus(sess, s)
	})
	return cmd
}

func printStatus(sess *session.Session, s *argonv1.StatusResponse) error {
	sheet := output.NewSheet(sess.Out)
	fields := slices.Clone(statusFields)
	if s.GetShutdown() != nil {
		fields = slices.Insert(fields, 1, output.Column[*argonv1.StatusResponse]{Name: "shutdown", Value: statusShutdown})
	}
	if consoleHost(s.GetCluster()) != "" {
		fields = append(fields, output.Column[*argonv1.StatusResponse]{Name: "console", Value: statusConsole})
	}
	if s.GetWithoutBackupTotal() > 0 {
		fields = append(fields, output.Text("backups", statusBackups))
	}
	if err := output.WriteFields(sheet, s, fields); err != nil {
		return err
	}
	if len(s.GetServers()) > 0 {
		fmt.Fprintln(sess.Out)
		if err := output.WriteTable(sheet, s.GetServers(), StatusColumns(server.Columns(sess))); err != nil {
			return err
		}
	}
	for _, w := range s.GetWarnings() {
		const label = "warning: "
		lines := output.Wrap(w, output.HelpWidth-len(label))
		fmt.Fprintln(sess.Out, label+strings.Join(lines, "\n"+strings.Repeat(" ", len(label))))
	}
	if s.GetState() == argonv1.ClusterState_CLUSTER_STATE_UNCONFIGURED {
		fmt.Fprintln(sess.Out, "create a cluster with `argon init`, or join one with `argon join ADDRESS TOKEN`")
	}
	return nil
}

// StatusColumns returns the subset of the server columns that fits an 80-column terminal.
func StatusColumns(all []output.Column[*argonv1.ServerView]) []output.Column[*argonv1.ServerView] {
	return slices.DeleteFunc(all, func(c output.Column[*argonv1.ServerView]) bool {
		return !slices.Contains([]string{"name", "state", "role", "machines", "memory", "disk"}, c.Name)
	})
}

var statusFields = []output.Column[*argonv1.StatusResponse]{
	{Name: "state", Value: statusState},
	output.Text("cluster", func(s *argonv1.StatusResponse) string { return s.GetCluster().GetName() }),
	output.Text("server", func(s *argonv1.StatusResponse) string { return s.GetServer().GetMeta().GetName() }),
	output.Text("leader", leaderName),
	output.Text("machines", func(s *argonv1.StatusResponse) string {
		return fmt.Sprintf("%d of %d running", s.GetMachinesRunning(), s.GetMachinesTotal())
	}),
	{Name: "apps", Value: func(s *argonv1.StatusResponse) output.Cell {
		if s.GetInstancesTotal() == 0 {
			return output.Plain("")
		}
		return output.Plain(fmt.Sprintf("%d of %d instances running", s.GetInstancesRunning(), s.GetInstancesTotal()))
	}},
	{Name: "volumes", Value: func(s *argonv1.StatusResponse) output.Cell {
		if d := s.GetVolumesDegraded(); d > 0 {
			return output.Cell{Text: fmt.Sprintf("%d, %d degraded", s.GetVolumesTotal(), d), Color: output.Yellow}
		}
		return output.Number(s.GetVolumesTotal())
	}},
	{Name: "survives", Value: statusSurvives},
	{Name: "disks", Value: disk.StatusCell},
	{Name: "stores", Value: store.StatusCell},
	{Name: "catalog", Value: statusCatalog},
	output.Text("version", (*argonv1.StatusResponse).GetVersion),
}

// statusBackups names the first workloads that no backup policy covers.
func statusBackups(s *argonv1.StatusResponse) string {
	const maxNames = 3
	names := s.GetWithoutBackup()[:min(maxNames, len(s.GetWithoutBackup()))]
	text := "no policy covers " + strings.Join(names, ", ")
	if more := int(s.GetWithoutBackupTotal()) - len(names); more > 0 {
		text += fmt.Sprintf(" and %d more (see `argon backup policy ls`)", more)
	}
	return text
}

func statusCatalog(s *argonv1.StatusResponse) output.Cell {
	c := s.GetCatalog()
	if c == nil {
		return output.Plain("")
	}
	line := output.Plain(fmt.Sprintf("%s of %s", output.Bytes(c.GetUsedBytes()), output.Bytes(c.GetQuotaBytes())))
	if c.GetFull() {
		line = output.Cell{Text: line.Text + ", full", Color: output.Red}
	}
	return line
}

func statusState(s *argonv1.StatusResponse) output.Cell {
	c := output.Cell{Text: record.FormatEnum(s.GetState()), Color: output.Yellow}
	if s.GetState() == argonv1.ClusterState_CLUSTER_STATE_READY {
		c.Color = output.Green
	}
	if s.GetDetail() != "" {
		c.Text += " (" + s.GetDetail() + ")"
	}
	return c
}

func leaderName(s *argonv1.StatusResponse) string {
	for _, v := range s.GetServers() {
		if id := v.GetServer().GetMeta().GetId(); id != "" && id == s.GetLeaderId() {
			return v.GetServer().GetMeta().GetName()
		}
	}
	return s.GetLeaderId()
}
