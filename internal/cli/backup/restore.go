package backup

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/machine"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func restoreCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "restore BACKUP", Short: "Restore a backup in place or under a new name",
		Long: `Restores a backup into its former project, or into the one that --project names.
A subject that keeps its name and project gets its former addresses if they are
free. A copy gets new addresses.

` + backupHelp,
		Example: `  argon backup restore machine/web --as web2
  argon backup restore machine/web --replace --live
  argon backup restore 01jb8w5d3kq7r2m9x4t6v0c1ze --project test --stopped`,
		Args: command.Takes("BACKUP"), ValidArgsFunction: completion.Args(sess, backupNames),
	}
	follow, req := addFollower(sess, cmd), &argonv1.RestoreBackupRequest{Options: addRestoreOptions(sess, cmd)}
	addTarget(sess, cmd, &req.Target, allTargets)
	cmd.Flags().StringVar(&req.NewName, "as", "", "restore under this `NAME`")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if cmd.Flags().Changed("as") && req.NewName == "" { // An unset shell variable must not select the original.
			return command.Usagef(cmd, "--as is empty")
		}
		req.Name = args[0]
		res, err := session.CallWithProgress(ctx, sess, "reading the backup", c.Backups.RestoreBackup, req)
		if err != nil {
			return err
		}
		if err := follow.one(ctx, c, res.GetJob()); err != nil || follow.NoWait {
			return err
		}
		if err := awaitStart(ctx, sess, res.GetJob().GetSubject(), follow.Wait); err != nil {
			return fmt.Errorf("the backup was restored, but the workload has not started: %w", err)
		}
		return nil
	})
	return cmd
}

// awaitStart waits for a restored workload, which need not be in the session's project.
func awaitStart(ctx context.Context, sess *session.Session, subject *argonv1.BackupSubject, wait cliflag.Wait) error {
	c, err := sess.DialProject(subject.GetProject())
	if err != nil {
		return err
	}
	defer c.Close()
	switch subject.GetKind() {
	case catalog.KindMachine:
		return machine.AwaitStart(ctx, sess, c, subject.GetName(), wait)
	case catalog.KindApp, catalog.KindShare:
		return app.AwaitStart(ctx, sess, c, subject.GetName(), wait)
	}
	return nil
}

func recoverCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "recover [POLICY]", Short: "Restore everything that a policy covered, after a disaster",
		Long: `Restores the cluster's configuration and the latest backup of everything that a
policy covered, and reports the age of the data. The policy need not exist in
this cluster. POLICY is optional if the target has the backups of only one.`,
		Example: `  argon backup target add nas /mnt/nas/argon --key-file nas.key
  argon backup recover --dry-run
  argon backup recover nightly --before 2026-11-26 --live`,
	}
	return withRecovery(sess, cmd, &argonv1.RecoverBackupsRequest{Options: addRestoreOptions(sess, cmd)})
}

func drillCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "drill [POLICY]", Short: "Test disaster recovery on isolated networks",
		Long: `Restores the latest backups of a policy into temporary projects with isolated
networks, checks that the workloads start, and removes them. POLICY is optional
if the target has the backups of only one.`,
		Example: "  argon backup drill nightly\n  argon backup drill nightly --replicas 1 --start-timeout 15m",
	}
	req := &argonv1.RecoverBackupsRequest{Drill: true, Options: addDataOptions(sess, cmd)}
	cmd.Flags().Func("start-timeout", "fail if the workloads have not started after this `DURATION` (default 5m)", func(text string) error {
		timeout, err := time.ParseDuration(text)
		if err != nil || timeout <= 0 {
			return fmt.Errorf("invalid duration %q (want a positive duration such as 90s or 10m)", text)
		}
		req.StartTimeout = durationpb.New(timeout)
		return nil
	})
	return withRecovery(sess, cmd, req)
}

// withRecovery adds the argument, the flags and the run function that "recover" and "drill" share.
func withRecovery(sess *session.Session, cmd *cobra.Command, req *argonv1.RecoverBackupsRequest) *cobra.Command {
	cmd.Args, cmd.ValidArgsFunction = command.TakesOptional("POLICY"), completion.Args(sess, completion.Names[policy])
	var before cliflag.Time
	follow, f := addFollower(sess, cmd), cmd.Flags()
	addTarget(sess, cmd, &req.Target, onlyTarget)
	f.StringVar(&req.Cluster, "from-cluster", "", "use the backups of the cluster with this `NAME|ID`, if several have run the policy")
	f.Var(&before, "before", "ignore backups after this time, such as 48h or \"2026-11-26 00:07\"")
	f.BoolVar(&req.DryRun, "dry-run", false, "only list the backups that would be restored")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if f.Changed("project") {
			return command.Usagef(cmd, "--project does not apply, because the policy determines the projects")
		}
		req.Policy, req.Before = optional(args), before.At(sess.Now())
		res, err := session.CallWithProgress(ctx, sess, "reading the backups", c.Backups.RecoverBackups, req)
		if err != nil {
			return err
		}
		if req.DryRun {
			return printPlan(sess, *follow.format, res.GetJob())
		}
		return follow.one(ctx, c, res.GetJob())
	})
	return cmd
}

// printPlan prints a job that was not started.
func printPlan(sess *session.Session, f output.Format, j job) error {
	warn(sess, j.GetWarnings())
	if f != output.Table {
		return output.PrintData(sess.Out, f, j)
	}
	fmt.Fprintln(sess.Out, "dry run: nothing was restored")
	return appendTable(sess, f, j.GetEntries(), entryColumns(sess.Now()))
}

// addDataOptions adds the restore options that also apply to a drill.
func addDataOptions(sess *session.Session, cmd *cobra.Command) *argonv1.RestoreOptions {
	o, f := &argonv1.RestoreOptions{}, cmd.Flags()
	f.BoolVar(&o.Live, "live", false, "start machines at once, and fetch their blocks on demand")
	f.BoolVar(&o.AllowDamage, "allow-damage", false, "restore missing or damaged chunks as zeros, and list their ranges")
	f.BoolVar(&o.DiscardMemory, "discard-memory", false, "boot a machine even if the backup has its memory")
	f.StringVar(&o.Store, "store", "", "create the volumes in this `STORE` (default: their former store, if it exists)")
	f.Uint32Var(&o.Replicas, "replicas", 0, "give each volume `N` replicas (default: its former number)")
	cmd.PreRunE = cliflag.CheckChangedReplicas(&o.Replicas)
	completion.Flag(sess, cmd, "store", completion.Names[*argonv1.Store])
	return o
}

func addRestoreOptions(sess *session.Session, cmd *cobra.Command) *argonv1.RestoreOptions {
	o, f := addDataOptions(sess, cmd), cmd.Flags()
	f.BoolVar(&o.Replace, "replace", false,
		"replace a stopped workload or an unused volume of the same name; the old volumes are kept under new names")
	f.BoolVar(&o.KeepAddresses, "keep-addresses", false, "keep the MAC and IP addresses, and fail if they are in use")
	f.BoolVar(&o.Stopped, "stopped", false, "do not start the restored workloads")
	f.StringVar(&o.Network, "network", "", "connect all NICs to this existing `NETWORK`")
	completion.Flag(sess, cmd, "network", completion.Names[*argonv1.Network])
	return o
}
