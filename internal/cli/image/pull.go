package image

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
)

// AddPullFlag adds the --pull flag to a command that resolves container images.
func AddPullFlag(cmd *cobra.Command, to *argonv1.PullPolicy) {
	const help = "`WHEN` to pull a tag from its registry: always, missing or never " +
		"(default: if the tag has changed and the registry is reachable)"
	cmd.Flags().Func("pull", help, func(word string) (err error) {
		*to, err = cliflag.ParseEnum[argonv1.PullPolicy](word, "always, missing or never")
		return err
	})
	completion.Words(cmd, "pull", "always", "missing", "never")
}

// pull calls PullImage, shows its progress and warnings, and returns its last message.
func pull(ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.PullImageRequest) (*argonv1.PullImageResponse, error) {
	stream, err := c.Images.PullImage(ctx, req)
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	bar := &transfer.PhaseBar{Sess: sess}
	var last *argonv1.PullImageResponse
	for stream.Receive() {
		if last = stream.Msg(); last.GetPhase() != "done" {
			bar.Show(last.GetPhase(), last.GetDoneBytes(), last.GetTotalBytes())
		}
	}
	bar.Finish()
	sess.Warn(last.GetWarnings())
	if last.GetImported() {
		fmt.Fprintf(sess.Err, "image %s imported\n", last.GetImage().GetMeta().GetName())
	}
	return last, stream.Err()
}

func pullCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "pull REFERENCE",
		Short: "Pull a container image from a registry",
		Long: `Pulls a container image, unless the cluster already has the image that the tag
refers to. Running apps keep their image until they are updated. The image is
removed after 24 hours without use. To keep an image, import it instead.`,
		Example: "  argon image pull nginx:1.27",
		Args:    command.Takes("REFERENCE"), ValidArgsFunction: cobra.NoFileCompletions,
	}
	return crud.PrintOne(sess, cmd, imageColumns(sess), func(ctx context.Context, c *client.Client, args []string) (*argonv1.Image, error) {
		res, err := pull(ctx, sess, c, &argonv1.PullImageRequest{Reference: args[0], Pull: argonv1.PullPolicy_PULL_POLICY_ALWAYS})
		return res.GetImage(), err
	})
}

func pruneCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.PruneImagesRequest{}
	cmd := &cobra.Command{
		Use:   "prune",
		Short: "Remove unused container images",
		Long: `Removes and lists the images that were pulled or imported automatically, and
that no app revision, instance or volume uses. The cluster also does this after
24 hours without use. Images from "argon image import" are never pruned.`,
		Example: "  argon image prune --dry-run\n  argon image prune",
		Args:    command.NoArgs,
	}
	cmd.Flags().BoolVar(&req.DryRun, "dry-run", false, "list the images without removing them")
	return crud.PrintList(sess, cmd, imageColumns(sess), func(ctx context.Context, c *client.Client, _ []string) ([]*argonv1.Image, error) {
		res, err := c.Images.PruneImages(ctx, req)
		return res.GetImages(), err
	})
}
