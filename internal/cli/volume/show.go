package volume

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/snapshot"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a volume and its replicas",
		Example:           "  argon volume show db",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Get[*argonv1.Volume](ctx, c, args[0])
		if err != nil {
			return err
		}
		if *f != output.Table {
			return output.PrintData(sess.Out, *f, res)
		}
		return showVolume(ctx, sess, c, res)
	})
	return cmd
}

func showVolume(ctx context.Context, sess *session.Session, c *client.Client, v *argonv1.Volume) error {
	byID, err := query.ServersByID(ctx, c)
	if err != nil {
		return err
	}
	sheet := output.NewSheet(sess.Out)
	if err := output.WriteFields(sheet, v, append(Columns(sess), volumeDetails(sess, byID)...)); err != nil {
		return err
	}
	for _, line := range v.GetStatus().GetActivity() {
		fmt.Fprintln(sess.Out, "now: "+line)
	}
	for _, r := range v.GetStatus().GetLostRanges() {
		fmt.Fprintf(sess.Out, "warning: bytes %d-%d may be missing data that could not be restored from a backup\n",
			r.GetStart(), r.GetEnd()-1)
	}
	if replicas := v.GetStatus().GetReplicas(); len(replicas) > 0 {
		fmt.Fprintln(sess.Out)
		if err := output.WriteTable(sheet, replicas, replicaColumns(sess, v, byID)); err != nil {
			return err
		}
	}
	if len(v.GetStatus().GetSnapshots()) == 0 {
		return nil
	}
	fmt.Fprintln(sess.Out)
	list, err := query.Collect(client.All(ctx, c.Snapshots.ListSnapshots,
		&argonv1.ListSnapshotsRequest{Volume: v.GetMeta().GetName()},
		(*argonv1.ListSnapshotsResponse).GetSnapshots))
	if err != nil {
		return err
	}
	return output.WriteTable(sheet, list, snapshot.Columns(sess))
}

func replicaColumns(sess *session.Session, v *argonv1.Volume, byID map[string]string) []output.Column[*argonv1.Replica] {
	type replica = *argonv1.Replica
	usage := func(r replica) *argonv1.ReplicaUsage {
		for _, u := range v.GetStatus().GetUsage() {
			if u.GetReplicaId() == r.GetId() {
				return u
			}
		}
		return nil
	}
	bytes := func(u *argonv1.ReplicaUsage, n uint64) output.Cell {
		if u == nil {
			return output.Plain("")
		}
		return output.Plain(output.Bytes(n))
	}
	return []output.Column[replica]{
		{Name: "replica", Value: func(r replica) output.Cell { return output.Number(r.GetId()) }},
		output.Text("server", func(r replica) string {
			return path.Join(cmp.Or(byID[r.GetServerId()], r.GetServerId()), r.GetDisk())
		}),
		{Name: "state", Value: func(r replica) output.Cell {
			c := output.Cell{Text: record.FormatEnum(r.GetState()), Color: output.Yellow}
			if record.InSync(r) {
				c.Color = output.Green
			}
			return c
		}},
		output.Text("since", func(r replica) string { return output.Age(sess.Now(), r.GetSince()) }),
		{Name: "used", Value: func(r replica) output.Cell { return bytes(usage(r), usage(r).GetUsedBytes()) }},
		{Name: "snapshots", Value: func(r replica) output.Cell { return bytes(usage(r), usage(r).GetSnapshotBytes()) }},
		output.Text("reason", replica.GetReason),
	}
}

// volumeDetails returns the columns that are shown only for a single volume.
func volumeDetails(sess *session.Session, servers map[string]string) []output.Column[*argonv1.Volume] {
	type view = *argonv1.Volume
	return []output.Column[view]{
		{Name: "store", Value: func(v view) output.Cell {
			for _, i := range v.GetStatus().GetRbdImages() {
				if i.GetStore() == v.GetStatus().GetStore() && i.GetState() != record.RBDRemoving {
					return output.Plain(fmt.Sprintf("%s (RBD image %s)", i.GetStore(), i.GetName()))
				}
			}
			return output.Plain(driver.For(&catalogv1.Volume{Store: v.GetStatus().GetEngine()}).Description().Summary)
		}},
		output.Text("encryption", func(v view) string { return output.Required(v.GetSpec().GetStorage().GetEncrypted()) }),
		output.Text("class", func(v view) string { return v.GetSpec().GetStorage().GetClass() }),
		output.Text("only on", func(v view) string {
			return output.Labels(v.GetSpec().GetStorage().GetServerLabels())
		}),
		{Name: "trusted", Value: trustCell},
		output.Text("labels", func(v view) string { return output.Labels(v.GetMeta().GetLabels()) }),
		{Name: "primary", Value: func(v view) output.Cell {
			id := v.GetStatus().GetAttachment().GetServerId()
			return output.Plain(cmp.Or(servers[id], id))
		}},
		{Name: "epoch", Value: func(v view) output.Cell { return output.Number(v.GetStatus().GetEpoch()) }},
		output.Text("condition", func(v view) string {
			return strings.TrimSpace(record.FormatEnum(v.GetStatus().GetPrimary().GetCondition()) + " " +
				v.GetStatus().GetPrimary().GetDetail())
		}),
		output.Text("used", usedBytes),
		output.Text("base", func(v view) string { return v.GetStatus().GetBase() }),
		output.Text("clones", func(v view) string { return strings.Join(v.GetStatus().GetClones(), ", ") }),
		{Name: "scrub", Value: func(v view) output.Cell {
			if isExternal(v) {
				return output.Plain("by Ceph: see `argon store show " + v.GetStatus().GetStore() + "`")
			}
			return scrubState(sess, v.GetStatus().GetScrub())
		}},
		{Name: "deletion protection", Value: func(v view) output.Cell { return output.ProtectionCell(v.GetMeta()) }},
		output.Text("advice", func(v view) string { return v.GetStatus().GetAdvice() }),
		output.Text("id", func(v view) string { return v.GetMeta().GetId() }),
	}
}

// usedBytes formats the volume's total usage on all servers.
func usedBytes(v *argonv1.Volume) string {
	if len(v.GetStatus().GetUsage()) == 0 {
		return ""
	}
	var used, snapshots uint64
	for _, u := range v.GetStatus().GetUsage() {
		used += u.GetUsedBytes()
		snapshots += u.GetSnapshotBytes()
	}
	text := output.Bytes(used) + " on all servers"
	if snapshots > 0 {
		text += ", including " + output.Bytes(snapshots) + " for snapshots only"
	}
	return text
}

func scrubState(sess *session.Session, s *argonv1.Scrub) output.Cell {
	switch {
	case s.GetFinishedAt() == nil:
		return output.Plain("never")
	case s.GetUnresolved() > 0:
		return output.Cell{
			Text: fmt.Sprintf("%s ago: %s, no replica is known to be good",
				output.Age(sess.Now(), s.GetFinishedAt()), regionsDamaged(s.GetUnresolved())), Color: output.Red,
		}
	case s.GetRepaired() > 0:
		return output.Cell{
			Text: fmt.Sprintf("%s ago: %s repaired", output.Age(sess.Now(), s.GetFinishedAt()),
				english.Plural(int(s.GetRepaired()), "region", "")), Color: output.Yellow,
		}
	}
	return output.Cell{Text: output.Age(sess.Now(), s.GetFinishedAt()) + " ago: no differences", Color: output.Green}
}

func regionsDamaged(n uint64) string {
	return english.Plural(int(n), "region is", "regions are") + " damaged"
}

func isExternal(v *argonv1.Volume) bool {
	return v.GetStatus().GetEngine() == argonv1.VolumeStore_VOLUME_STORE_CEPH
}
