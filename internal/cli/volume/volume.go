package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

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
	"github.com/argon-cluster/argon/internal/cli/session"
	snapshotcmd "github.com/argon-cluster/argon/internal/cli/snapshot"
)

// NewCommand returns the "argon volume" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("volume", "Manage replicated virtual disks",
		`  argon volume create db --size 20GiB --replicas 2
  argon volume create test --snapshot db/monday
  argon volume ls
  argon volume connect db`,
		createCommand(sess), listCommand(sess), showCommand(sess), removeCommand(sess),
		cloneCommand(sess), renameCommand(sess), connectCommand(sess), promoteCommand(sess),
		setCommand(sess), resizeCommand(sess), moveCommand(sess), flattenCommand(sess), scrubCommand(sess),
		exportCommand(sess), importCommand(sess), trustCommand(sess), orphansCommand(sess), adoptCommand(sess))
}

func createCommand(sess *session.Session) *cobra.Command {
	spec := &argonv1.VolumeSpec{}
	size := cliflag.DiskSize()
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create an empty volume, or clone an image or snapshot",
		Long: `Creates an empty volume, or a clone of an image or of another volume's snapshot.
A clone is available immediately, regardless of its size, because it reads
unmodified data from its base. The image or snapshot cannot be removed before
the clone, unless the clone is flattened (argon volume flatten).

With --store local, the volume is a file on one server. Use it for scratch data
and for applications that replicate their own data. It is lost with that server,
has no snapshots, and ties the machine that uses it to the server.`,
		Example: `  argon volume create db --size 20GiB
  argon volume create scratch --size 50GiB --store local --on s2
  argon volume create archive --size 8TiB --store big
  argon volume create boot --image debian --replicas 3
  argon volume create test --snapshot db/monday`,
		Args: command.Takes("NAME"),
	}
	var snapshot string
	cmd.Flags().Var(&size, "size", "volume size, such as 20GiB; a plain number means GiB (default: the size of the image or snapshot)")
	cmd.Flags().Uint32Var(&spec.Replicas, "replicas", 0, "number of replicas in the mirror: 1, 2 or 3 (default 2)")
	cmd.Flags().StringVar(&spec.Image, "image", "", "create the volume as a clone of this image")
	cmd.Flags().StringVar(&snapshot, "snapshot", "", "create the volume as a clone of this snapshot, given as `VOLUME/NAME`")
	cmd.Flags().BoolVar(&spec.Trust, "trust", false,
		"allow containers to mount the file system of the image or snapshot; see argon volume trust")
	cmd.Flags().StringVar(&spec.On, "on", "", "place a local volume on this `SERVER` (default: chosen by the cluster)")
	cliflag.AddStorage(cmd, &spec.Storage)
	completion.Flag(sess, cmd, "image", completion.Names[*argonv1.Image])
	completion.Flag(sess, cmd, "snapshot", completion.SnapshotPaths)
	completion.Flag(sess, cmd, "on", completion.ServerNames)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		spec.SizeBytes = size.Bytes
		if size.Bytes == 0 && spec.GetImage() == "" && snapshot == "" {
			return command.Usagef(cmd, "--size is required unless the volume is a clone of an --image or a --snapshot")
		}
		if snapshot != "" {
			var ok bool
			if spec.SnapshotVolume, spec.Snapshot, ok = snapshotcmd.SplitPath(snapshot); !ok {
				return command.Usagef(cmd, "--snapshot %q is not VOLUME/NAME", snapshot)
			}
		}
		return cmp.Or(command.Exclusive(cmd, "image", "snapshot"), cliflag.CheckReplicas(cmd, spec.GetReplicas()))
	}
	return crud.Commands[*argonv1.Volume]{Session: sess, Columns: Columns(sess)}.Create(cmd, spec)
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Short: "List volumes",
		Example: `  argon volume ls
  argon volume ls --health degraded,unavailable
  argon volume ls -o json | jq '.[] | select(.status.advice != "").meta.name'`,
	}
	cliflag.AddServerFilter(sess, cmd, new(string), "list only volumes that are attached to or have a replica on this `SERVER`")
	cliflag.AddEnum(cmd, new([]argonv1.VolumeHealth), "health", "with this `HEALTH` status")
	cmd.Flags().String("machine", "", "list only the disks of this machine")
	completion.Flag(sess, cmd, "machine", completion.Names[*argonv1.Machine])
	all := cmd.Flags().Bool("all", false, "include the volumes that store checkpoint memory")
	return crud.Commands[*argonv1.Volume]{
		Session: sess, Columns: Columns(sess),
		Filters: map[string]string{"on": "status.servers", "health": "status.health", "machine": "status.machine"},
		Arrange: func(_ context.Context, _ *client.Client, list []*argonv1.Volume) ([]*argonv1.Volume, error) {
			return slices.DeleteFunc(list, func(v *argonv1.Volume) bool { return !*all && v.GetStatus().GetCheckpointId() != "" }), nil
		},
	}.List(cmd)
}

func Columns(sess *session.Session) []output.Column[*argonv1.Volume] {
	type view = *argonv1.Volume
	return []output.Column[view]{
		output.Text("name", func(v view) string { return v.GetMeta().GetName() }),
		output.Text("size", func(v view) string { return output.Bytes(v.GetStatus().GetSizeBytes()) }),
		{Name: "health", Value: volumeHealth},
		{Name: "in-sync", Value: func(v view) output.Cell {
			if isExternal(v) {
				return output.Plain("ceph:" + v.GetStatus().GetStore())
			}
			wanted := cmp.Or(int(v.GetSpec().GetReplicas()), len(v.GetStatus().GetReplicas())) // It may be leaving the mirror.
			return output.Plain(fmt.Sprintf("%d/%d", len(record.InSyncSet(v.GetStatus())), wanted))
		}},
		{Name: "attached", Value: func(v view) output.Cell {
			switch at := v.GetStatus().GetAttachment(); {
			case at == nil:
				return output.Plain("no")
			case at.GetMachineId() != "":
				return output.Plain("machine")
			case at.GetConnected():
				return output.Plain("connected")
			}
			return output.Plain("maintenance")
		}},
		output.Text("age", func(v view) string {
			return output.Age(sess.Now(), v.GetMeta().GetCreated())
		}),
	}
}

func volumeHealth(v *argonv1.Volume) output.Cell {
	c := output.Cell{Text: record.FormatEnum(v.GetStatus().GetHealth()), Color: output.Yellow}
	switch v.GetStatus().GetHealth() {
	case argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY:
		c.Color = output.Green
	case argonv1.VolumeHealth_VOLUME_HEALTH_UNAVAILABLE, argonv1.VolumeHealth_VOLUME_HEALTH_DAMAGED:
		c.Color = output.Red
	}
	if move := v.GetStatus().GetMove(); move != nil {
		c.Text += " (moving to " + move.GetStore() + ")"
	}
	if r := v.GetStatus().GetRestore(); r != nil {
		c.Text += fmt.Sprintf(" (restoring %d%%)", r.GetDoneBytes()*100/max(1, r.GetBlob().GetDataBytes()))
	}
	for _, r := range v.GetStatus().GetPrimary().GetResyncs() {
		if r.GetTotalBytes() > 0 {
			c.Text += fmt.Sprintf(" (resync %d%%)", r.GetDoneBytes()*100/r.GetTotalBytes())
			break
		}
	}
	return c
}

func removeCommand(sess *session.Session) *cobra.Command {
	var yes confirm.Flag
	cmd := &cobra.Command{
		Use:   "rm NAME...",
		Short: "Remove volumes with all their data",
		Long: `Removes volumes with all their data. If snapshots or checkpoints would be lost,
the command lists them and asks for confirmation. Without a terminal it requires
--yes.`,
		Example:           "  argon volume rm db\n  argon volume rm db --yes    # with its snapshots, without asking",
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.Names[*argonv1.Volume]),
	}
	yes.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "volume %s removed", func(name string) error {
			return confirm.Remove(ctx, sess, yes, "volume", name, func(accepted []string) error {
				_, err := session.CallWithProgress(ctx, sess, "removing volume "+name, c.Resources.DeleteResource,
					&argonv1.DeleteResourceRequest{Kind: "volume", Name: name, AcceptedLosses: accepted})
				return err
			})
		})
	})
	return cmd
}

func connectCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:   "connect NAME",
		Short: "Attach a volume on this server and print an NBD URI",
		Long: `Attaches a volume on the server that receives the request, and prints the NBD
URI of a Unix socket on that server. Any NBD client can use the volume until the
command is interrupted.`,
		Example: `  argon volume connect db
  qemu-img info "$URI"                  # in another shell, with the printed URI
  nbd-client -unix SOCKET -N db /dev/nbd0`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			stream, err := c.Volumes.ConnectVolume(ctx, &argonv1.ConnectVolumeRequest{Name: args[0]})
			if err != nil {
				return err
			}
			defer stream.Close()
			p := sess.StartProgress("attaching volume " + args[0])
			attached := stream.Receive()
			p.Stop()
			for ; attached; attached = stream.Receive() {
				if uri := stream.Msg().GetUri(); uri != "" {
					fmt.Fprintln(sess.Out, uri)
				}
			}
			switch err := stream.Err(); {
			case ctx.Err() != nil:
				return nil
			case err != nil:
				return err
			}
			return errors.New("volume " + args[0] + ": the server closed the connection: see `argon events --kind volume`")
		}),
	}
}

func promoteCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.PromoteReplicaRequest{}
	cmd := &cobra.Command{
		Use:   "promote NAME SERVER",
		Short: "Promote a stale replica after all in-sync replicas are lost",
		Long: `Makes the replica on SERVER the only in-sync replica, although it may lack
acknowledged writes. Use this as a last resort after all in-sync replicas are
permanently lost, or to stop waiting for a server after a recovery of the
catalog. The command reports which data is lost.`,
		Example:           "  argon volume promote db s2 --accept-loss",
		Args:              command.Takes("NAME", "SERVER"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume], completion.ServerNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&req.AcceptLoss, "accept-loss", false, "confirm that acknowledged writes may be lost")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Volume, req.Server = args[0], args[1]
		res, err := session.CallWithProgress(ctx, sess, "promoting the replica on "+req.GetServer(), c.Volumes.PromoteReplica, req)
		if err != nil {
			return err
		}
		if *f != output.Table {
			return output.PrintData(sess.Out, *f, res)
		}
		fmt.Fprintf(sess.Out, "volume %s: promoted the replica on %s; lost: %s\n", req.GetVolume(), req.GetServer(), res.GetLost())
		return nil
	})
	return cmd
}
