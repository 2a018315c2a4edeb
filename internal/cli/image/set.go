package image

import (
	"context"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func setCommand(sess *session.Session) *cobra.Command {
	spec := &argonv1.ImageSpec{}
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change an image's replica count or protection",
		Long: `Changes the number of replicas of an image; the default is 2. Replicas are added
and removed in the background. A server whose volumes read from the image always
keeps its replica.`,
		Example:           "  argon image set debian --replicas 3",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Image]),
	}
	cmd.Flags().Uint32Var(&spec.Replicas, "replicas", 0, "number of replicas of the image: 1, 2 or 3")
	cliflag.AddProtectionChange(cmd)
	cmd.MarkFlagsOneRequired("replicas", cliflag.ProtectionFlag)
	cmd.PreRunE = cliflag.CheckChangedReplicas(&spec.Replicas)
	return crud.PrintOne(sess, cmd, imageColumns(sess), func(ctx context.Context, c *client.Client, args []string) (*argonv1.Image, error) {
		change := &client.Change{Name: args[0], Spec: spec, DeletionProtection: cliflag.ProtectionChange(cmd)}
		res, err := client.Set[*argonv1.Image](ctx, c, change)
		return res.GetResource().GetImage(), err
	})
}
