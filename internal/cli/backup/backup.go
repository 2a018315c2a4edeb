package backup

import (
	"context"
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
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon backup" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("backup", "Back up and restore workloads and the cluster",
		`  argon backup target add offsite s3://bucket/argon --credentials s3-login
  argon backup policy create nightly --target offsite --schedule "0 2 * * *"
  argon backup create machine/web
  argon backup restore machine/web --as web2`,
		targetCommand(sess), policyCommand(sess), jobCommand(sess),
		createCommand(sess), listCommand(sess), showCommand(sess), removeCommand(sess), verifyCommand(sess), pruneCommand(sess),
		restoreCommand(sess), recoverCommand(sess), drillCommand(sess), filesCommand(sess), extractCommand(sess), exportCommand(sess))
}

// backupHelp explains the BACKUP argument.
const backupHelp = "BACKUP is a backup's ID, or KIND/NAME for the latest backup of that subject."

func createCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create KIND/NAME...", Short: "Back up machines, apps, shares, volumes or the cluster",
		Long: `Backs up each subject and prints the backup's ID. KIND is machine, app, share or
volume. The subject "cluster" is the cluster's configuration. Retention rules
never remove these manual backups.

With -o json, the output is the job, or a list if there are several subjects.`,
		Example: `  argon backup create machine/web --comment "before the upgrade"
  argon backup create app/db share/home cluster --target offsite`,
		Args: command.TakesSome("KIND/NAME"), ValidArgsFunction: completion.Each(sess, subjectNames),
	}
	follow, req := addFollower(sess, cmd), &argonv1.CreateBackupRequest{}
	addTarget(sess, cmd, &req.Target, onlyTarget)
	cmd.Flags().BoolVar(&req.Memory, "memory", false, "include the memory of a running machine")
	cmd.Flags().BoolVar(&req.Full, "full", false, "read all data again, and verify every stored chunk before reusing it")
	addBandwidth(cmd, &req.BytesPerSecond, "the target's limit")
	cmd.Flags().StringVar(&req.Comment, "comment", "", "store this `TEXT` with the backup")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		var jobs []job
		var failures []error
		for _, req.Name = range args {
			if res, err := c.Backups.CreateBackup(ctx, req); err != nil {
				failures = append(failures, err)
			} else {
				jobs = append(jobs, res.GetJob())
			}
		}
		err := sess.LastError(failures...)
		switch {
		case len(jobs) == 0:
			return err
		case len(args) == 1:
			return follow.one(ctx, c, jobs[0])
		}
		return sess.LastError(err, follow.all(ctx, c, jobs))
	})
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls [KIND/NAME]", Short: "List backups, oldest first",
		Long:    "Lists the backups in the targets. A cluster admin who names no project sees the\nbackups of all projects.",
		Example: "  argon backup ls\n  argon backup ls machine/web --target offsite",
		Args:    command.TakesOptional("KIND/NAME"), ValidArgsFunction: completion.Args(sess, subjectNames),
	}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListBackupsRequest{}
	addTarget(sess, cmd, &req.Target, allTargets)
	cmd.Flags().StringVar(&req.Policy, "policy", "", "list only the backups of the policy `NAME`")
	completion.Flag(sess, cmd, "policy", completion.Names[policy])
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Subject = optional(args)
		backups, warnings, err := listBackups(ctx, c, req)
		if err != nil {
			return err
		}
		warn(sess, warnings)
		return output.PrintList(sess.Out, *f, backups, backupColumns)
	})
	addOffline(sess, cmd, func(ctx context.Context, r *repository, args []string) error {
		return r.list(ctx, *f, optional(args), req.Policy)
	})
	return cmd
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show BACKUP", Short: "Show a backup and its contents", Long: backupHelp,
		Example: "  argon backup show machine/web\n  argon backup show 01jb8w5d3kq7r2m9x4t6v0c1ze",
		Args:    command.Takes("BACKUP"), ValidArgsFunction: completion.Args(sess, backupNames),
	}
	f, req := cliflag.AddFormat(cmd), &argonv1.GetBackupRequest{}
	addTarget(sess, cmd, &req.Target, allTargets)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		res, err := c.Backups.GetBackup(ctx, req)
		if err != nil {
			return err
		}
		return showBackup(sess, *f, res.GetBackup())
	})
	addOffline(sess, cmd, func(ctx context.Context, r *repository, args []string) error {
		return r.show(ctx, *f, args[0])
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rm ID...", Short: "Remove backups",
		Long: `Removes backups permanently. Other backups do not depend on them. The next prune
frees the space. Without a terminal, the command requires --yes.`,
		Example: "  argon backup rm 01jb8w5d3kq7r2m9x4t6v0c1ze",
		Args:    command.TakesSome("ID"), ValidArgsFunction: completion.Each(sess, backupIDs),
	}
	var yes confirm.Flag
	var target string
	yes.Add(cmd)
	addTarget(sess, cmd, &target, allTargets)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if !yes.Yes {
			if err := confirm.Ask(ctx, sess, yes, describeRemoval(ctx, c, target, args), "remove"); err != nil {
				return err
			}
		}
		return sess.ForEach(args, "backup %s removed", func(id string) error {
			_, err := c.Backups.RemoveBackup(ctx, &argonv1.RemoveBackupRequest{Name: id, Target: target})
			return err
		})
	})
	addOffline(sess, cmd, func(ctx context.Context, r *repository, args []string) error {
		return r.remove(ctx, yes, args)
	})
	return cmd
}

// describeRemoval lists backups for a confirmation prompt. A lookup error is not fatal, because a
// backup with an unreadable manifest must be removable.
func describeRemoval(ctx context.Context, c *client.Client, target string, ids []string) []string {
	lines := []string{"these backups will be removed permanently:"}
	for _, id := range ids {
		res, err := c.Backups.GetBackup(ctx, &argonv1.GetBackupRequest{Name: id, Target: target})
		b := res.GetBackup().GetBackup()
		detail := record.FormatSubject(b.GetSubject()) + ", " + output.Time(b.GetTime())
		if err != nil {
			detail = command.DescribeError(err)
		}
		lines = append(lines, output.EscapeLine(fmt.Sprintf("  %s (%s)", id, detail)))
	}
	return lines
}

func verifyCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "verify [BACKUP]", Short: "Check backups for missing or damaged chunks",
		Long: `Downloads and authenticates the chunks of one backup, or of the whole target.
If the target has more than 10,000 chunks, each run checks that all of them
exist, and downloads another seventh. With --repository, it downloads all.
The next backup uploads damaged chunks again.

` + backupHelp,
		Example: "  argon backup verify --target offsite\n  argon backup verify machine/web",
		Args:    command.TakesOptional("BACKUP"), ValidArgsFunction: completion.Args(sess, backupNames),
	}
	follow, req := addFollower(sess, cmd), &argonv1.VerifyBackupsRequest{}
	cmd.Flags().BoolVar(&req.Full, "full", false, "download all chunks of a large target, not only the next seventh")
	addTarget(sess, cmd, &req.Target, onlyTarget)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = optional(args)
		res, err := c.Backups.VerifyBackups(ctx, req)
		if err != nil {
			return err
		}
		return follow.one(ctx, c, res.GetJob())
	})
	addOffline(sess, cmd, func(ctx context.Context, r *repository, args []string) error {
		return r.verify(ctx, *follow.format, optional(args))
	})
	return cmd
}

func pruneCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "prune", Short: "Apply the retention rules and delete unused chunks",
		Long:    "Removes the backups that their policies no longer keep, and deletes the chunks\nthat no backup needs. Backups can run at the same time.\n\nWith --repository, the --keep flags replace the rules of the policies.",
		Example: "  argon backup prune --dry-run\n  argon backup prune --target offsite",
		Args:    command.NoArgs,
	}
	follow, req := addFollower(sess, cmd), &argonv1.PruneBackupsRequest{}
	addTarget(sess, cmd, &req.Target, onlyTarget)
	cmd.Flags().BoolVar(&req.DryRun, "dry-run", false, "only report what would be removed")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := c.Backups.PruneBackups(ctx, req)
		if err != nil {
			return err
		}
		return follow.one(ctx, c, res.GetJob())
	})
	addOfflinePrune(sess, cmd, follow.format, &req.DryRun)
	return cmd
}

func listBackups(ctx context.Context, c *client.Client, req *argonv1.ListBackupsRequest) (backups []view, warnings []string, err error) {
	backups, err = query.Collect(client.All(ctx, c.Backups.ListBackups, req, func(res *argonv1.ListBackupsResponse) []view {
		warnings = append(warnings, res.GetWarnings()...)
		return res.GetBackups()
	}))
	slices.Sort(warnings)
	return backups, slices.Compact(warnings), err
}
