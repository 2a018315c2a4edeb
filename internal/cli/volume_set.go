package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

// addStorage gives a command the flags for where volumes may lie. to stays nil without them.
func addStorage(cmd *cobra.Command, to **argonv1.Storage) {
	said := func() *argonv1.Storage {
		*to = cmp.Or(*to, &argonv1.Storage{ServerLabels: map[string]string{}})
		return *to
	}
	cmd.Flags().Func("class", "keep the data only on disks of this `CLASS`", func(class string) error {
		said().Class = class
		return nil
	})
	cmd.Flags().Func("only-on", "keep the data only on servers with this label, `KEY=VALUE`; repeated", func(label string) error {
		key, value, _ := strings.Cut(label, "=")
		if key != "" && value != "" {
			said().ServerLabels[key] = value
		} else if label != "" {
			return errors.New("write it KEY=VALUE")
		}
		return nil
	})
}

func (a *session) volumeSetCommand() *cobra.Command {
	var said *argonv1.Storage
	var removeOnlyOn []string
	var replicas uint32
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change a volume's replica count or placement",
		Long: `Changes the number of replicas, also while the volume is in use. Replicas are
added and removed in the background; one is removed only while enough others
are in sync.

--class and --only-on say on which class of disks, and on which servers, the
replicas may be placed. Replicas elsewhere move: the new one is created before
the old one is removed. An empty value removes the constraint. Clones and
checkpoints inherit the labels, and keep them when the volume loses them.
--only-on adds a label to those that are required; --remove-only-on removes one.`,
		Example:           "  argon volume set db --replicas 3\n  argon volume set db --class nvme\n  argon volume set db --only-on country=ch",
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(volumeNames),
	}
	f := addFormat(cmd)
	addStorage(cmd, &said)
	cmd.Flags().StringArrayVar(&removeOnlyOn, "remove-only-on", nil, "stop requiring the server label with this `KEY`; repeatable")
	addProtectionChange(cmd)
	cmd.Flags().Uint32Var(&replicas, "replicas", 0, "number of replicas: 1, 2 or 3")
	cmd.MarkFlagsOneRequired("class", "only-on", "remove-only-on", "replicas", protectionFlag)
	cmd.PreRunE = checkChangedReplicas(&replicas)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		now, err := client.Call(ctx, c.Volumes.GetVolume, &argonv1.GetVolumeRequest{Name: args[0]})
		if err != nil {
			return err
		}
		v := now.GetVolume().GetVolume()
		want := cmp.Or(v.GetStorage(), &argonv1.Storage{})
		if cmd.Flags().Changed("class") {
			want.Class = said.GetClass()
		}
		if err := removeKeys(want.GetServerLabels(), "remove-only-on", removeOnlyOn); err != nil {
			return fmt.Errorf("volume %s: %w", args[0], err)
		}
		if cmd.Flags().Changed("only-on") && len(said.GetServerLabels()) == 0 {
			want.ServerLabels = nil
		}
		proto.Merge(want, &argonv1.Storage{ServerLabels: said.GetServerLabels()})
		res, err := client.Call(ctx, c.Volumes.SetVolume, &argonv1.SetVolumeRequest{Name: args[0], Storage: want, Replicas: replicas, DeletionProtection: protectionChange(cmd), Revision: v.GetMeta().GetRevision()})
		if err != nil {
			return err
		}
		a.warn(res.GetWarnings())
		return a.printVolume(*f, res.GetVolume())
	})
	return cmd
}
