package share

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/hostmount"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

func mountCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.MountShareRequest{}
	var fstab bool
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use: "mount NAME PATH", Short: "Mount a share on a server",
		Long: `Mounts a share at PATH, which must be an empty directory or missing. Argon keeps
it mounted until "argon share unmount", also after a reboot, except while the
server is drained. The server's workloads do not gain access.`,
		Example: "  argon share mount home /srv/home --fstab\n  argon share mount home /srv/home --on s2 --read-only",
		Args:    command.Takes("NAME", "PATH"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Share]),
	}
	f, flags := cliflag.AddFormat(cmd), cmd.Flags()
	wait.Add(cmd)
	flags.StringVar(&req.Server, "on", "", "mount the share on this `SERVER` (default: the local server)")
	flags.BoolVar(&req.ReadOnly, "read-only", false, "mount the share read-only")
	flags.BoolVar(&fstab, "fstab", false, "list the mount in /etc/fstab, so that systemd units can wait for it")
	cmd.MarkFlagsMutuallyExclusive("on", "fstab")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		req.Name, req.Path = args[0], filepath.Clean(args[1])
		if req.GetServer() == "" {
			if req.Server, err = checkLocalMount(ctx, sess, c, req); err != nil {
				return err
			}
		}
		res, err := c.Shares.MountShare(ctx, req)
		if err != nil {
			return err
		}
		if _, err := app.Follow(ctx, sess, c, res.GetApp(), 0, wait); err != nil {
			return command.WithAdvice(err, "the server keeps trying until `argon share unmount %s %s --on %s`",
				req.GetName(), req.GetPath(), req.GetServer())
		}
		if fstab {
			if err := hostmount.AddToFstab(req.GetName(), req.GetPath()); err != nil {
				return fmt.Errorf("share %s is mounted, but not listed in fstab: %w", req.GetName(), err)
			}
		}
		return printShare(ctx, sess, c, req.GetName(), *f, usersColumn)
	})
	return cmd
}

// checkLocalMount returns the local server's name, or an error if the mount point is unsuitable.
func checkLocalMount(ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.MountShareRequest) (string, error) {
	server, recorded, err := localMount(ctx, sess, c, req.GetName(), req.GetPath())
	if err != nil || recorded {
		return server, err
	}
	if err := hostmount.CheckTarget(req.GetPath()); err != nil {
		return "", fmt.Errorf("mount share %s at %s: %w", req.GetName(), req.GetPath(), err)
	}
	return server, nil
}

// localMount returns the local server's name, and reports whether it should mount a share at path.
func localMount(ctx context.Context, sess *session.Session, c *client.Client, name, path string) (server string, recorded bool, err error) {
	if sess.Server != "" {
		return "", false, errors.New("this command is not using a local server: name a server with --on")
	}
	status, err := c.Cluster.Status(ctx, &argonv1.StatusRequest{})
	if err != nil {
		return "", false, err
	}
	server = status.GetServer().GetMeta().GetName()
	v, err := client.Get[*argonv1.Share](ctx, c, name)
	return server, slices.Contains(v.GetStatus().GetUsers(), sharerecord.ServerUser(server, path)), err
}

func unmountCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.UnmountShareRequest{}
	var force bool
	cmd := &cobra.Command{
		Use: "unmount NAME PATH", Aliases: []string{"umount"}, Short: "Unmount a share from a server",
		Long: `Unmounts a share from the local server, unless files in it are open, and removes
its entry from /etc/fstab. With --on, neither open files nor fstab are checked.`,
		Example: "  argon share unmount home /srv/home",
		Args:    command.Takes("NAME", "PATH"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Share]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&req.Server, "on", "", "unmount the share from this `SERVER` (default: the local server)")
	cmd.Flags().BoolVar(&force, "force", false, "unmount the share even if files in it are open")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		req.Name, req.Path = args[0], filepath.Clean(args[1])
		if req.GetServer() == "" {
			if req.Server, err = unmountLocally(ctx, sess, c, req, force); err != nil {
				return err
			}
		}
		if _, err := session.CallWithProgress(ctx, sess, "unmounting share "+req.GetName(), c.Shares.UnmountShare, req); err != nil {
			return err
		}
		return printShare(ctx, sess, c, req.GetName(), *f, usersColumn)
	})
	return cmd
}

// unmountLocally removes a mount that is not busy and its fstab entry, and returns the server's name.
func unmountLocally(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.UnmountShareRequest, force bool,
) (string, error) {
	server, recorded, err := localMount(ctx, sess, c, req.GetName(), req.GetPath())
	if err != nil {
		return "", err
	}
	if recorded && !force && hostmount.UnmountUnlessBusy(req.GetPath()) {
		return "", fmt.Errorf("files in %s are open: stop the programs that use them, or add --force", req.GetPath())
	}
	return server, hostmount.RemoveFromFstab(req.GetName(), req.GetPath())
}

// holdCommand returns the hidden command that is executed inside the container that holds a mount.
func holdCommand() *cobra.Command {
	return &cobra.Command{
		Use: "hold", Short: "Hold a server's mount of a share", Example: "  argon share hold", Hidden: true, Args: command.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			<-cmd.Context().Done()
			return filetree.SyncFileSystem(share.HeldDir)
		},
	}
}
