package checkpoint

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon checkpoint" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("checkpoint", "Manage checkpoints of machine memory and disks",
		`  argon machine checkpoint web --name before-upgrade
  argon checkpoint ls web
  argon machine resume web --from before-upgrade`,
		listCommand(sess), showCommand(sess), removeCommand(sess))
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls [MACHINE]",
		Short: "List checkpoints, optionally of one machine",
		Example: `  argon checkpoint ls
  argon checkpoint ls web -o json | jq -r '.[].checkpoint.meta.name'`,
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 1 {
			return command.Usagef(cmd, "unexpected argument %q", args[1])
		}
		return nil
	}
	req := &argonv1.ListCheckpointsRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cliflag.AddEnum(cmd, &req.States, "state", "in this `STATE`")
	return crud.PrintList(sess, cmd, checkpointColumns(sess),
		func(ctx context.Context, c *client.Client, args []string) ([]*argonv1.CheckpointView, error) {
			if len(args) > 0 {
				req.Machine = args[0]
			}
			return query.Collect(client.All(ctx, c.Checkpoints.ListCheckpoints, req, (*argonv1.ListCheckpointsResponse).GetCheckpoints))
		})
}

func checkpointColumns(sess *session.Session) []output.Column[*argonv1.CheckpointView] {
	type view = *argonv1.CheckpointView
	return []output.Column[view]{
		output.Text("name", func(v view) string { return v.GetCheckpoint().GetMeta().GetName() }),
		output.Text("machine", view.GetMachineName),
		{Name: "state", Value: checkpointState},
		output.Text("purpose", func(v view) string { return record.FormatEnum(v.GetCheckpoint().GetPurpose()) }),
		output.Text("size", func(v view) string { return output.Bytes(v.GetCheckpoint().GetStoredBytes()) }),
		output.Text("pause", func(v view) string { return formatPause(v.GetCheckpoint()) }),
		output.Text("age", func(v view) string {
			return output.Age(sess.Now(), v.GetCheckpoint().GetMeta().GetCreated())
		}),
		output.Text("reason", func(v view) string {
			return cmp.Or(v.GetCheckpoint().GetReason(), v.GetUnusableReason(), v.GetCheckpoint().GetPauseReason())
		}),
	}
}

func formatPause(c *argonv1.Checkpoint) string {
	if c.GetPause().AsDuration() == 0 {
		return ""
	}
	return c.GetPause().AsDuration().Round(time.Millisecond / 10).String()
}

func checkpointState(v *argonv1.CheckpointView) output.Cell {
	c := v.GetCheckpoint()
	switch ready := c.GetState() == argonv1.CheckpointState_CHECKPOINT_STATE_READY; {
	case ready && v.GetUnusableReason() == "":
		return output.Cell{Text: "ready", Color: output.Green}
	case ready:
		return output.Cell{Text: "unusable", Color: output.Red}
	case c.GetState() == argonv1.CheckpointState_CHECKPOINT_STATE_FAILED:
		return output.Cell{Text: "failed", Color: output.Red}
	}
	return output.Cell{Text: record.FormatEnum(c.GetState()), Color: output.Yellow}
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a checkpoint",
		Example:           "  argon checkpoint show before-upgrade",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.CheckpointNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Checkpoints.GetCheckpoint(ctx, &argonv1.GetCheckpointRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return Print(sess, *f, res.GetCheckpoint())
	})
	return cmd
}

func Print(sess *session.Session, f output.Format, v *argonv1.CheckpointView) error {
	return output.ShowOne(sess.Out, f, v, checkpointColumns(sess), checkpointDetails)
}

// checkpointDetails are the extra fields shown for a single checkpoint.
var checkpointDetails = []output.Column[*argonv1.CheckpointView]{
	output.Text("unusable", (*argonv1.CheckpointView).GetUnusableReason),
	output.Text("taken", func(v *argonv1.CheckpointView) string {
		return output.Time(v.GetCheckpoint().GetTaken())
	}),
	output.Text("on server", (*argonv1.CheckpointView).GetServerName),
	output.Text("memory", func(v *argonv1.CheckpointView) string {
		return output.Bytes(v.GetCheckpoint().GetMemoryBytes())
	}),
	{Name: "cpus", Value: func(v *argonv1.CheckpointView) output.Cell {
		return output.Number(v.GetCheckpoint().GetCpus())
	}},
	{Name: "platform", Value: func(v *argonv1.CheckpointView) output.Cell {
		p := v.GetCheckpoint().GetPlatform()
		if p.GetAcceleration() == argonv1.Acceleration_ACCELERATION_XEN {
			return output.Plain(fmt.Sprintf("%s, Xen %s", p.GetMachineType(), p.GetHypervisorVersion()))
		}
		return output.Plain(fmt.Sprintf("%s %s, QEMU %s", p.GetMachineType(), record.FormatEnum(p.GetAcceleration()),
			p.GetHypervisorVersion()))
	}},
	output.Text("id", func(v *argonv1.CheckpointView) string { return v.GetCheckpoint().GetMeta().GetId() }),
}

func removeCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "rm NAME...",
		Short:             "Remove checkpoints and free their space",
		Example:           "  argon checkpoint rm before-upgrade",
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.CheckpointNames),
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "checkpoint %s removed", func(name string) error {
			_, err := c.Checkpoints.RemoveCheckpoint(ctx, &argonv1.RemoveCheckpointRequest{Name: name})
			return err
		})
	})
	return cmd
}
