// Package share implements "argon share", which manages shared file systems. It parses arguments
// and prints results. Validation belongs in resource/shares.
package share

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/fileserver"
)

// NewCommand returns the "argon share" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := command.Group("share", "Manage shared file systems",
		`  argon share create home --size 100GiB
  argon app run web --image nginx --instances 3 --share home:/var/www
  argon machine create dev --image debian --share home:/mnt/home`,
		createCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), resizeCommand(sess), snapshotCommand(sess),
		allowCommand(sess), denyCommand(sess), mountCommand(sess), unmountCommand(sess), removeCommand(sess),
		serveCommand(sess), holdCommand())
	cmd.Long = `A share is a replicated file system that many apps and machines can mount at
once, over NFS. If its server fails, the share restarts on another server at the
same address, and its clients continue after a pause. In a Ceph store, a share
is a CephFS subvolume, which apps and servers mount directly.

A share's file server is a singleton app with the share's name: use "argon app"
to read its logs, or to stop, start or restart it.`
	return cmd
}

func createCommand(sess *session.Session) *cobra.Command {
	spec := &argonv1.ShareSpec{Export: &argonv1.ShareExport{}}
	req := &argonv1.Share{Meta: &argonv1.Meta{}, Spec: spec}
	size, memory := cliflag.DiskSize(), cliflag.MemorySize(0)
	var from string
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a share",
		Long: `Creates a share and its volume, share-NAME. If that volume exists, the share
serves it. No client has access until a workload mounts the share with --share,
or "argon share allow" grants it.

In a Ceph store, the share is a CephFS subvolume instead. Apps and servers mount
it directly, and only machines and outside hosts use its file server.

With --snapshot, the share is a clone of another share's snapshot. Add
--read-only to browse the snapshot or to restore single files from it.`,
		Example: `  argon share create home --size 100GiB --replicas 3
  argon share create home-monday --snapshot home/monday --read-only`,
		Args: command.Takes("NAME"),
	}
	f, flags := cliflag.AddFormat(cmd), cmd.Flags()
	wait.Add(cmd)
	flags.Var(&size, "size", "size of the share; a plain number means GiB (default 10GiB)")
	flags.Uint32Var(&spec.Replicas, "replicas", 0, "store `N` replicas of the share: 1, 2 or 3 (default 2)")
	flags.StringVar(&spec.NetworkId, "network", "", "`NETWORK` in which the share has its address (default: the network \"default\")")
	flags.Var(&memory, "memory", "memory limit of the file server, including its page cache (default 512MiB)")
	flags.StringVar(&spec.Store, "store", "", "`STORE` for the files: mirror or a Ceph store (default: the cluster's default store)")
	flags.StringVar(&from, "snapshot", "", "clone the snapshot `SHARE/SNAPSHOT`")
	addExportFlags(cmd, spec.GetExport())
	cliflag.AddLabels(cmd, &req.Meta.Labels)
	cliflag.AddProtection(cmd, &req.Meta.DeletionProtection)
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		req.Spec.SnapshotShare, req.Spec.Snapshot, _ = strings.Cut(from, "/")
		if from != "" && (req.GetSpec().GetSnapshotShare() == "" || req.GetSpec().GetSnapshot() == "") {
			return command.Usagef(cmd, "invalid --snapshot %q (want SHARE/SNAPSHOT, such as home/monday)", from)
		}
		return checkNonZero(cmd, map[string]uint64{"size": size.Bytes, "memory": memory.Bytes, "replicas": uint64(spec.GetReplicas())})
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Meta.Name, spec.SizeBytes, spec.MemoryBytes = args[0], size.Bytes, memory.Bytes
		_, err := session.CallWithProgress(ctx, sess, "creating share "+req.GetMeta().GetName(),
			c.Resources.CreateResource, client.CreateRequest(req))
		if err != nil {
			return err
		}
		return awaitAndPrint(ctx, sess, c, req.GetMeta().GetName(), wait, *f)
	})
	return cmd
}

func addExportFlags(cmd *cobra.Command, to *argonv1.ShareExport) {
	cmd.Flags().BoolVar(&to.RootSquash, "root-squash", false, "treat the root user of every client as user 65534 (nobody)")
	cmd.Flags().BoolVar(&to.ReadOnly, "read-only", false, "refuse writes from all clients")
}

// checkNonZero rejects a flag that was set to zero, which the API would treat as unset.
func checkNonZero(cmd *cobra.Command, values map[string]uint64) error {
	for flag, value := range values {
		if value == 0 && cmd.Flags().Changed(flag) {
			return command.Usagef(cmd, "--%s must be greater than zero", flag)
		}
	}
	return nil
}

// awaitAndPrint waits until a share's file server is in its desired state, and prints the share.
func awaitAndPrint(ctx context.Context, sess *session.Session, c *client.Client, name string, wait cliflag.Wait, f output.Format) error {
	if _, err := app.Follow(ctx, sess, c, name, 0, wait); err != nil {
		return err
	}
	return printShare(ctx, sess, c, name, f)
}

// printShare prints a share with the usual columns and the extra ones.
func printShare(ctx context.Context, sess *session.Session, c *client.Client, name string, f output.Format, extra ...column) error {
	v, err := client.Get[*argonv1.Share](ctx, c, name)
	if err != nil {
		return err
	}
	return output.PrintOne(sess.Out, f, v, slices.Concat(columns, extra))
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Short: "List shares", Example: "  argon share ls"}
	return crud.Commands[*argonv1.Share]{Session: sess, Columns: columns}.List(cmd)
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Short: "Show a share, its clients and its fstab entry", Example: "  argon share show home"}
	fields := func(*argonv1.Share) []output.Column[*argonv1.Share] { return slices.Clone(details) }
	return crud.Commands[*argonv1.Share]{Session: sess, Columns: columns, Details: fields}.Show(cmd)
}

func snapshotCommand(sess *session.Session) *cobra.Command {
	var remove bool
	cmd := &cobra.Command{
		Use: "snapshot NAME SNAPSHOT", Short: "Take or remove a snapshot of a share",
		Long: `Takes a crash-consistent snapshot of a share. It contains all data
that clients had synced or closed. Browse it by cloning it with "argon share
create --snapshot". In a Ceph store, it is also in the share's .snap directory.`,
		Example: "  argon share snapshot home monday\n  argon share snapshot home monday --remove",
		Args:    command.Takes("NAME", "SNAPSHOT"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Share]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&remove, "remove", false, "remove the snapshot instead of taking it")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		name, snapshot := args[0], args[1]
		if remove {
			_, err = session.CallWithProgress(ctx, sess, "removing snapshot "+snapshot, c.Shares.RemoveShareSnapshot,
				&argonv1.RemoveShareSnapshotRequest{Name: name, Snapshot: snapshot})
		} else {
			_, err = session.CallWithProgress(ctx, sess, "taking snapshot "+snapshot, c.Shares.CreateShareSnapshot,
				&argonv1.CreateShareSnapshotRequest{Name: name, Snapshot: snapshot})
		}
		if err != nil {
			return err
		}
		v, err := client.Get[*argonv1.Share](ctx, c, name)
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, v, []column{columns[0], snapshotsColumn})
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	var yes confirm.Flag
	cmd := &cobra.Command{
		Use: "rm NAME...", Short: "Remove shares and all their files",
		Long: `Removes shares, with their files and snapshots. A share cannot be removed while
a workload or a server has access to it. Hosts that mount it through an allowed
CIDR are not checked: unmount it there first.`,
		Example: "  argon share rm home",
		Args:    command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, completion.Names[*argonv1.Share]),
	}
	yes.Add(cmd)
	abandon := cmd.Flags().Bool("abandon", false, "remove the share even if its Ceph store fails to delete the files")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "share %s removed", func(name string) error {
			return confirm.Remove(ctx, sess, yes, "share", name, func(accepted []string) error {
				_, err := session.CallWithProgress(ctx, sess, "removing share "+name, c.Resources.DeleteResource,
					&argonv1.DeleteResourceRequest{Kind: "share", Name: name, AcceptedLosses: accepted, Abandon: *abandon})
				return err
			})
		})
	})
	return cmd
}

// serveCommand returns the hidden command that is executed inside the container of a file server.
func serveCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "serve", Short: "Run the file server of a share", Example: "  argon share serve", Hidden: true, Args: command.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return fileserver.Run(cmd.Context(), fileserver.Options{
				Socket: filepath.Join(services.Dir, share.SocketName), Output: sess.Err, Log: slog.New(slog.NewTextHandler(sess.Err, nil)),
			})
		},
	}
}
