package volume

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func setCommand(sess *session.Session) *cobra.Command {
	var requested *argonv1.Storage
	var removeOnlyOn []string
	var replicas uint32
	var labels cliflag.Labels
	var allowDamage bool
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change a volume's replica count, placement or labels",
		Long: `Changes the number of replicas, even while the volume is in use. Replicas are
added and removed in the background. A replica is removed only while enough
others are in sync, and after a scrub has verified them.

--class and --only-on restrict replicas to a disk class and to servers with
given labels. A replica that violates a constraint is moved: the new replica is
created before the old one is removed. An empty value removes the constraint.
--encrypt likewise moves the replicas to encrypted disks.

--only-on adds a required label, and --remove-only-on removes one. Clones and
checkpoints inherit the required labels, and keep them if they are later removed
from the volume.`,
		Example: `  argon volume set db --replicas 3
  argon volume set db --class nvme
  argon volume set db --only-on country=ch`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Volume]),
	}
	f := cliflag.AddFormat(cmd)
	cliflag.AddConstraints(cmd, &requested)
	cmd.Flags().StringArrayVar(&removeOnlyOn, "remove-only-on", nil, "stop requiring the server label with this `KEY` (repeatable)")
	cliflag.AddProtectionChange(cmd)
	labels.Add(cmd)
	cmd.Flags().Uint32Var(&replicas, "replicas", 0, "number of replicas: 1, 2 or 3")
	cmd.Flags().BoolVar(&allowDamage, "allow-damage", false,
		"finish a stalled live restore with zeros in place of the backup's damaged chunks")
	cmd.MarkFlagsOneRequired("class", "encrypt", "only-on", "remove-only-on", "replicas", "label", "allow-damage", cliflag.ProtectionFlag)
	cmd.PreRunE = cliflag.CheckChangedReplicas(&replicas)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v, err := client.Get[*argonv1.Volume](ctx, c, args[0])
		if err != nil {
			return err
		}
		want := cmp.Or(v.GetSpec().GetStorage(), &argonv1.Storage{})
		if cmd.Flags().Changed("class") {
			want.Class = requested.GetClass()
		}
		if cmd.Flags().Changed("encrypt") {
			want.Encrypted = requested.GetEncrypted()
		}
		if err := cliflag.RemoveKeys(want.GetServerLabels(), "remove-only-on", removeOnlyOn); err != nil {
			return fmt.Errorf("volume %s: %w", args[0], err)
		}
		if cmd.Flags().Changed("only-on") && len(requested.GetServerLabels()) == 0 {
			want.ServerLabels = nil
		}
		proto.Merge(want, &argonv1.Storage{ServerLabels: requested.GetServerLabels()})
		spec := &argonv1.VolumeSpec{Replicas: replicas, AllowDamage: allowDamage}
		req := &client.Change{Name: args[0], Spec: spec, DeletionProtection: cliflag.ProtectionChange(cmd)}
		if slices.ContainsFunc([]string{"class", "encrypt", "only-on", "remove-only-on"}, cmd.Flags().Changed) {
			req.Fields = append(schema.PopulatedPaths(spec.ProtoReflect(), ""), "storage")
			spec.Storage, req.Revision = want, v.GetMeta().GetRevision() // They depend on the record that was read.
		}
		if req.Labels, req.RemoveLabels, err = labels.Read(cmd); err != nil {
			return err
		}
		res, err := client.Set[*argonv1.Volume](ctx, c, req)
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		if res.GetResource().GetVolume().GetSpec().GetStorage().GetEncrypted() != want.GetEncrypted() {
			return fmt.Errorf("volume %s stays on encrypted disks, because its project requires that", args[0])
		}
		return printVolume(sess, *f, res.GetResource().GetVolume())
	})
	return cmd
}
