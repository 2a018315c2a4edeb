package snapshot

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// NewCommand returns the "argon snapshot" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("snapshot", "Manage volume snapshots",
		`  argon snapshot create db monday
  argon snapshot create --machine web before-upgrade
  argon snapshot ls db
  argon volume create test --snapshot db/monday`,
		createCommand(sess), listCommand(sess), showCommand(sess),
		removeCommand(sess), rollbackCommand(sess))
}

// MachineFlag is the --machine flag, which makes a command act on all volumes of a machine instead
// of a VOLUME argument.
type MachineFlag struct{ name string }

func (m *MachineFlag) add(sess *session.Session, cmd *cobra.Command) {
	cmd.Flags().StringVar(&m.name, "machine", "", "use all volumes of this machine instead of a single volume")
	completion.Flag(sess, cmd, "machine", completion.Names[*argonv1.Machine])
}

// takes returns a validator for the command's arguments. They must be VOLUME NAME or VOLUME/NAME.
// With --machine, only NAME is expected. If the "several" parameter is true, more snapshot names
// may follow.
func (m *MachineFlag) takes(several bool) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		names := []string{"VOLUME", "NAME"}
		switch {
		case m.name != "":
			names = []string{"NAME"}
		case len(args) > 0 && strings.Contains(args[0], "/"):
			names = []string{"VOLUME/NAME"}
		}
		for several && len(args) > len(names) {
			names = append(names, names[len(names)-1])
		}
		if err := command.Takes(names...)(cmd, args); err != nil || names[0] != "VOLUME/NAME" {
			return err
		}
		for _, arg := range args {
			if _, _, ok := SplitPath(arg); !ok {
				return command.Usagef(cmd, "invalid snapshot %q (want VOLUME/NAME)", arg)
			}
		}
		return nil
	}
}

// snapshotPath identifies a snapshot by volume and name. The volume field is empty for a machine
// snapshot, which covers all of the machine's volumes.
type snapshotPath struct{ volume, name string }

// paths parses command-line arguments into snapshot paths. The arguments must already have been
// validated by MachineFlag.takes.
func (m *MachineFlag) paths(args []string) []snapshotPath {
	volume, inPath := "", m.name == "" && strings.Contains(args[0], "/")
	if m.name == "" && !inPath {
		volume, args = args[0], args[1:]
	}
	paths := make([]snapshotPath, len(args))
	for i, arg := range args {
		paths[i] = snapshotPath{volume, arg}
		if inPath {
			paths[i].volume, paths[i].name, _ = SplitPath(arg)
		}
	}
	return paths
}

// title describes a snapshot for messages.
func (m *MachineFlag) title(p snapshotPath) string {
	if m.name != "" {
		return "snapshot " + p.name + " of machine " + m.name
	}
	return "snapshot " + p.volume + "/" + p.name
}

func createCommand(sess *session.Session) *cobra.Command {
	var m MachineFlag
	var labels map[string]string
	cmd := &cobra.Command{
		Use:   "create VOLUME NAME",
		Short: "Take a snapshot of a volume, or of all volumes of a machine",
		Long: `Takes a point-in-time snapshot of a volume, even while it is in use. The time
this takes does not depend on the volume's size, and the snapshot uses no space
until the volume is written. With --machine, all of the machine's volumes are
snapshotted at the same instant.`,
		Example: `  argon snapshot create db monday
  argon snapshot create --machine web before-upgrade`,
		Args:              m.takes(false),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	f := cliflag.AddFormat(cmd)
	m.add(sess, cmd)
	cmd.Flags().StringToStringVar(&labels, "label", nil, "label to set on the snapshot, as KEY=VALUE (repeatable)")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		p := m.paths(args)[0]
		return take(ctx, sess, c, *f, &argonv1.CreateSnapshotRequest{Volume: p.volume, Machine: m.name, Name: p.name, Labels: labels})
	})
	return cmd
}

func take(ctx context.Context, sess *session.Session, c *client.Client, f output.Format, req *argonv1.CreateSnapshotRequest) error {
	res, err := session.CallWithProgress(ctx, sess, "taking snapshot "+req.GetName(), c.Snapshots.CreateSnapshot, req)
	if err != nil {
		return err
	}
	sess.Warn(res.GetWarnings())
	return output.PrintList(sess.Out, f, res.GetSnapshots(), Columns(sess))
}

// NewMachineCommand returns the "argon machine snapshot" command.
func NewMachineCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "snapshot NAME SNAPSHOT",
		Short: "Take a snapshot of all volumes of a machine",
		Long: `Takes a snapshot of all volumes of a machine at the same instant, even while it
runs. If the guest agent keeps the file systems frozen until then, the snapshot
is recorded as quiesced; otherwise it is crash-consistent. List, remove and roll
back to it with argon snapshot ls|rm|rollback --machine NAME.`,
		Example:           "  argon machine snapshot web before-upgrade",
		Args:              command.Takes("NAME", "SNAPSHOT"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return take(ctx, sess, c, *f, &argonv1.CreateSnapshotRequest{Machine: args[0], Name: args[1]})
	})
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	var m MachineFlag
	cmd := &cobra.Command{
		Use:   "ls [VOLUME]",
		Short: "List snapshots",
		Example: `  argon snapshot ls
  argon snapshot ls db -o json | jq -r '.[].snapshot.name'
  argon snapshot ls --machine web`,
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 1 || len(args) == 1 && m.name != "" {
			return command.Usagef(cmd, "unexpected argument %q", args[len(args)-1])
		}
		return nil
	}
	m.add(sess, cmd)
	req := &argonv1.ListSnapshotsRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cliflag.AddLabelFilter(cmd, &req.Labels)
	return crud.PrintList(sess, cmd, Columns(sess), func(ctx context.Context, c *client.Client, args []string) ([]*argonv1.SnapshotView, error) {
		req.Machine = m.name
		if len(args) > 0 {
			req.Volume = args[0]
		}
		return query.Collect(client.All(ctx, c.Snapshots.ListSnapshots, req, (*argonv1.ListSnapshotsResponse).GetSnapshots))
	})
}

func Columns(sess *session.Session) []output.Column[*argonv1.SnapshotView] {
	type view = *argonv1.SnapshotView
	return []output.Column[view]{
		output.Text("volume", view.GetVolume),
		output.Text("snapshot", func(v view) string { return v.GetSnapshot().GetName() }),
		{Name: "state", Value: func(v view) output.Cell { return snapshotState(v.GetSnapshot()) }},
		output.Text("size", func(v view) string { return output.Bytes(v.GetSnapshot().GetSizeBytes()) }),
		output.Text("servers", func(v view) string { return strings.Join(v.GetServers(), ",") }),
		output.Text("clones", func(v view) string { return strings.Join(v.GetClones(), ",") }),
		output.Text("age", func(v view) string { return output.Age(sess.Now(), v.GetSnapshot().GetCreated()) }),
		output.Text("consistency", func(v view) string { return record.FormatEnum(v.GetSnapshot().GetConsistency()) }),
	}
}

func snapshotState(s *argonv1.Snapshot) output.Cell {
	switch {
	case s.GetRemoving():
		return output.Cell{Text: "removing", Color: output.Yellow}
	case record.Taken(s):
		return output.Cell{Text: "ready", Color: output.Green}
	}
	return output.Cell{Text: record.FormatEnum(s.GetState()), Color: output.Yellow}
}

func showCommand(sess *session.Session) *cobra.Command {
	var m MachineFlag // this command has no --machine flag
	cmd := &cobra.Command{
		Use:               "show VOLUME NAME",
		Short:             "Show a snapshot",
		Example:           "  argon snapshot show db monday",
		Args:              m.takes(false),
		ValidArgsFunction: Complete(sess, &m),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		p := m.paths(args)[0]
		res, err := c.Snapshots.GetSnapshot(ctx, &argonv1.GetSnapshotRequest{Volume: p.volume, Name: p.name})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetSnapshot(), Columns(sess), snapshotDetails)
	})
	return cmd
}

// snapshotDetails are the additional fields shown for a single snapshot.
var snapshotDetails = []output.Column[*argonv1.SnapshotView]{
	output.Text("taken", func(v *argonv1.SnapshotView) string {
		return output.Time(v.GetSnapshot().GetCreated())
	}),
	{Name: "group", Value: func(v *argonv1.SnapshotView) output.Cell {
		if v.GetSnapshot().GetGroup() == "" {
			return output.Plain("")
		}
		return output.Plain(fmt.Sprintf("%s (%s)", english.Plural(int(v.GetSnapshot().GetGroupSize()), "volume", ""),
			v.GetSnapshot().GetGroup()))
	}},
	output.Text("labels", func(v *argonv1.SnapshotView) string { return output.Labels(v.GetSnapshot().GetLabels()) }),
	{Name: "generation", Value: func(v *argonv1.SnapshotView) output.Cell { return output.Number(v.GetSnapshot().GetGeneration()) }},
}

func removeCommand(sess *session.Session) *cobra.Command {
	var m MachineFlag
	var flatten, noWait bool
	var yes confirm.Flag
	cmd := &cobra.Command{
		Use:   "rm VOLUME NAME...",
		Short: "Remove snapshots and reclaim their space",
		Long: `Removes snapshots and reclaims their space in the background. A snapshot that
has clones cannot be removed, unless --flatten is given to flatten the clones
first. Flattening continues in the background if this command is interrupted.

Removing a snapshot of a checkpoint destroys the checkpoint, and requires
confirmation or --yes.`,
		Example: `  argon snapshot rm db monday tuesday
  argon snapshot rm db/monday --flatten
  argon snapshot rm --machine web before-upgrade`,
		Args:              m.takes(true),
		ValidArgsFunction: Complete(sess, &m),
	}
	m.add(sess, cmd)
	cmd.Flags().BoolVar(&flatten, "flatten", false, "first make the snapshot's clones independent of it")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "do not wait for clones to be flattened")
	yes.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		for _, p := range m.paths(args) {
			err := watch.RemoveBase(ctx, sess, c, m.title(p), noWait, func() ([]string, error) {
				var res *argonv1.RemoveSnapshotResponse
				err := confirm.Remove(ctx, sess, yes, "snapshot", p.name, func(accepted []string) (err error) {
					res, err = c.Snapshots.RemoveSnapshot(ctx, &argonv1.RemoveSnapshotRequest{
						Volume: p.volume, Machine: m.name, Name: p.name, Flatten: flatten, AcceptedLosses: accepted,
					})

					return err
				})
				return res.GetWaitsFor(), err
			}, func() (bool, error) { return snapshotGone(ctx, c, m.name, p) })
			if err != nil {
				return err
			}
		}
		return nil
	})
	return cmd
}

func snapshotGone(ctx context.Context, c *client.Client, machine string, p snapshotPath) (bool, error) {
	if machine == "" {
		_, err := c.Snapshots.GetSnapshot(ctx, &argonv1.GetSnapshotRequest{Volume: p.volume, Name: p.name})
		return watch.IsNotFound(err)
	}
	list, err := query.Collect(client.All(ctx, c.Snapshots.ListSnapshots,
		&argonv1.ListSnapshotsRequest{Machine: machine}, (*argonv1.ListSnapshotsResponse).GetSnapshots))
	left := slices.ContainsFunc(list, func(s *argonv1.SnapshotView) bool { return s.GetSnapshot().GetName() == p.name })
	return !left, err
}

func rollbackCommand(sess *session.Session) *cobra.Command {
	var m MachineFlag
	var noWait bool
	cmd := &cobra.Command{
		Use:   "rollback VOLUME NAME",
		Short: "Roll a volume back to a snapshot",
		Long: `Rolls a volume back to one of its snapshots. Data written since the snapshot is
lost, unless it is in a later snapshot; later snapshots are kept. The volume
must not be in use by a running machine or a connected client.`,
		Example: `  argon snapshot rollback db monday
  argon snapshot rollback --machine web before-upgrade`,
		Args:              m.takes(false),
		ValidArgsFunction: Complete(sess, &m),
	}
	m.add(sess, cmd)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return immediately; I/O to the volume blocks until the rollback finishes")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		p := m.paths(args)[0]
		res, err := c.Snapshots.RollBack(ctx, &argonv1.RollBackRequest{Volume: p.volume, Machine: m.name, Name: p.name})
		if err != nil {
			return err
		}
		for _, v := range res.GetVolumes() {
			name := v.GetMeta().GetName()
			if noWait {
				fmt.Fprintf(sess.Out, "volume %s is being rolled back to snapshot %s\n", name, p.name)
				continue
			}
			if _, err := watch.Volume(ctx, sess, c, name,
				func(v *argonv1.Volume) bool { return v.GetStatus().GetRollbackTo() == 0 }); err != nil {
				return err
			}
			fmt.Fprintf(sess.Out, "volume %s rolled back to snapshot %s\n", name, p.name)
		}
		return nil
	})
	return cmd
}

// SplitPath parses VOLUME/NAME.
func SplitPath(path string) (volume, name string, ok bool) {
	volume, name, ok = strings.Cut(path, "/")
	return volume, name, ok && volume != "" && name != "" && !strings.Contains(name, "/")
}

// Complete returns a shell completion function that offers volume names and then that volume's
// snapshots. With --machine, it offers the machine's snapshots.
func Complete(sess *session.Session, m *MachineFlag) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		req := &argonv1.ListSnapshotsRequest{}
		switch {
		case m.name != "":
			req.Machine = m.name
		case len(args) == 0:
			return completion.Lookup(sess, cmd, completion.Names[*argonv1.Volume])
		default:
			req.Volume = args[0]
		}
		return completion.Lookup(sess, cmd, func(ctx context.Context, c *client.Client) ([]string, error) {
			list, err := query.Collect(client.All(ctx, c.Snapshots.ListSnapshots, req, (*argonv1.ListSnapshotsResponse).GetSnapshots))
			var found []string
			for _, s := range list {
				if !slices.Contains(found, s.GetSnapshot().GetName()) {
					found = append(found, s.GetSnapshot().GetName())
				}
			}
			return found, err
		})
	}
}
