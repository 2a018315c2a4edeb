package share

import (
	"context"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func setCommand(sess *session.Session) *cobra.Command {
	spec, export, memory := &argonv1.ShareSpec{}, &argonv1.ShareExport{}, cliflag.MemorySize(0)
	req := &client.Change{Spec: spec}
	var labels cliflag.Labels
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a share's settings",
		Long:    "Changes a share while it is in use. Only --memory restarts the file server.",
		Example: "  argon share set home --root-squash\n  argon share set home --replicas 3",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Share]),
	}
	f, flags := cliflag.AddFormat(cmd), cmd.Flags()
	wait.Add(cmd)
	flags.Uint32Var(&spec.Replicas, "replicas", 0, "store `N` replicas of the share: 1, 2 or 3")
	flags.Var(&memory, "memory", "memory limit of the file server, including its page cache")
	addExportFlags(cmd, export)
	labels.Add(cmd)
	cliflag.AddProtectionChange(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		req.Name, req.DeletionProtection, spec.MemoryBytes = args[0], cliflag.ProtectionChange(cmd), memory.Bytes
		if req.Labels, req.RemoveLabels, err = labels.Read(cmd); err != nil {
			return err
		}
		return checkNonZero(cmd, map[string]uint64{"memory": memory.Bytes, "replicas": uint64(spec.GetReplicas())})
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		warnings, err := update(ctx, c, req, func(e *argonv1.ShareExport) error {
			if flags.Changed("root-squash") {
				e.RootSquash = export.GetRootSquash()
			}
			if flags.Changed("read-only") {
				e.ReadOnly = export.GetReadOnly()
			}
			return nil
		})
		if err != nil {
			return err
		}
		sess.Warn(warnings)
		return awaitAndPrint(ctx, sess, c, req.Name, wait, *f)
	})
	return cmd
}

// maxAttempts bounds how often update starts over because the share has changed.
const maxAttempts = 5

// update sends req with the share's current access settings, as modified by edit.
func update(
	ctx context.Context, c *client.Client, req *client.Change, edit func(*argonv1.ShareExport) error,
) (warnings []string, _ error) {
	spec := req.Spec.(*argonv1.ShareSpec)
	req.Fields = append(schema.PopulatedPaths(spec.ProtoReflect(), ""), "export")
	for attempt := 1; ; attempt++ {
		v, err := client.Get[*argonv1.Share](ctx, c, req.Name)
		if err != nil {
			return nil, err
		}
		spec.Export, req.Revision = v.GetSpec().GetExport(), v.GetMeta().GetRevision()
		if err := edit(spec.GetExport()); err != nil {
			return nil, err
		}
		res, err := client.Set[*argonv1.Share](ctx, c, req)
		if attempt == maxAttempts || client.DetailOf(err).GetReason() != argonv1.ErrorReason_ERROR_REASON_CONFLICT {
			return res.GetWarnings(), err
		}
	}
}

func resizeCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "resize NAME SIZE", Short: "Grow a share while it is in use", Example: "  argon share resize home 200GiB",
		Args: command.Takes("NAME", "SIZE"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Share]),
	}
	f, size := cliflag.AddFormat(cmd), cliflag.DiskSize()
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if err := size.Set(args[1]); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		if size.Bytes == 0 {
			return command.Usagef(cmd, "SIZE must be greater than zero")
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		cliflag.PrintSizeNote(sess, "SIZE", size)
		res, err := session.Set[*argonv1.Share](ctx, sess, c, "resizing share "+args[0],
			&client.Change{Name: args[0], Spec: &argonv1.ShareSpec{SizeBytes: size.Bytes}})
		if err != nil {
			return err
		}
		if res.GetResource().GetShare().GetStatus().GetSubvolume() != nil {
			return printShare(ctx, sess, c, args[0], *f)
		}
		// The controller grows the volume. This call waits for that, and reports a failure.
		resize := &client.Change{
			Name: res.GetResource().GetShare().GetStatus().GetVolume(), Spec: &argonv1.VolumeSpec{SizeBytes: size.Bytes},
		}
		if _, err := session.Set[*argonv1.Volume](ctx, sess, c, "resizing share "+args[0], resize); err != nil {
			return err
		}
		return printShare(ctx, sess, c, args[0], *f)
	})
	return cmd
}
