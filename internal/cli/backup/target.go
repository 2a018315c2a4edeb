package backup

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func targetCommand(sess *session.Session) *cobra.Command {
	k := crud.Commands[target]{Session: sess, Columns: targetColumns, Details: targetDetails}
	return command.Group("target", "Manage the repositories that store backups",
		"  argon backup target add nas /mnt/nas/argon --save-key nas.key\n  argon backup target ls",
		targetAddCommand(k),
		k.List(&cobra.Command{Short: "List backup targets", Example: "  argon backup target ls"}),
		k.Show(&cobra.Command{Short: "Show a backup target", Example: "  argon backup target show offsite"}),
		targetSetCommand(k), targetRemoveCommand(k), keygenCommand(sess))
}

func targetAddCommand(k crud.Commands[target]) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME URL", Aliases: []string{"create"}, Short: "Add an S3, SFTP or directory target",
		Long: `URL is s3://BUCKET/PREFIX, sftp://USER@HOST[:PORT]/PATH, or the absolute path of
a directory that is mounted on every server with the vote role.

Backups are encrypted with a recovery key. Keep a copy outside the cluster: the
key is never shown again, and without it the backups are lost with the cluster.
For a new repository, the command shows a new key, or writes it to a file with
--save-key. To open an existing repository, pass its key with --key-file.`,
		Example: `  argon backup target add offsite s3://bucket/argon --credentials s3-login
      --object-lock 30d --save-key offsite.key
  argon backup target add nas sftp://backup@nas.example.com/srv/argon
      --credentials-file id_ed25519 --host-key SHA256:FINGERPRINT
  argon backup target add old /mnt/backups --key-file old.key`,
		Args: command.Takes("NAME", "URL"),
	}
	flags, key := addTargetFlags(k.Session, cmd), addKeyFlags(k.Session, cmd)
	spec := &flags.spec
	k.BeforeCreate = func(ctx context.Context, c *client.Client, _ output.Format) (err error) {
		spec.Url, spec.Existing = cmd.Flags().Arg(1), key.existing()
		if spec.Credentials, err = flags.location.read(spec, k.Session.Now()); err != nil {
			return err
		}
		spec.RecoveryKey, err = key.obtain(ctx, c, cmd.Flags().Arg(0))
		return err
	}
	k.AfterCreate = key.afterCreate
	command.GroupFlags(k.Create(cmd, spec), targetFlagGroups)
	return cmd
}

func targetSetCommand(k crud.Commands[target]) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Change the settings or credentials of a backup target",
		Long: `Changes the given settings. An empty value resets a setting. --allow-project
replaces the list of projects.`,
		Example: "  argon backup target set offsite --bandwidth 50M --allow-project shop\n" +
			"  argon backup target set offsite --credentials new-login",
	}
	flags := addTargetFlags(k.Session, cmd)
	cmd.Flags().StringVar(&flags.spec.Url, "url", "", "the `URL` to which the repository has been moved")
	k.Set(cmd, &flags.spec, targetFields, func(target) (err error) {
		flags.spec.Credentials, err = flags.location.read(&flags.spec, k.Session.Now())
		return err
	})
	command.GroupFlags(cmd, targetFlagGroups)
	return cmd
}

func targetRemoveCommand(k crud.Commands[target]) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Remove backup targets and keep their repositories",
		Long: `Removes targets and the cluster's copies of their recovery keys. The backups
stay in the repositories. Without a terminal, the command requires --yes.`,
		Example: "  argon backup target rm offsite",
	}
	k.Loss = func(name string) string {
		return "removing backup target " + name +
			" deletes the cluster's copy of the recovery key: only your own copy can then read the backups"
	}
	return k.Remove(cmd)
}

// targetFlags holds the flags that "target add" and "target set" share.
type targetFlags struct {
	location locationFlags
	spec     argonv1.BackupTargetSpec
}

// targetFields maps each flag to its field in a BackupTargetSpec.
var targetFields = map[string]string{
	"url": "url", "endpoint": "endpoint", "region": "region", "ca-file": "ca_pem", "host-key": "host_key", "as-of": "as_of",
	"append-only": "append_only", "object-lock": "object_lock", "allow-project": "projects",
	"bandwidth": "bytes_per_second", "max-jobs": "max_jobs", "verify-schedule": "verify_schedule", "prune-schedule": "prune_schedule",
	"credentials": "credentials_secret", "credentials-file": "credentials",
}

var targetFlagGroups = []command.FlagGroup{
	{Title: "Recovery key", Flags: []string{"save-key", "key-file", "init"}},
	{Title: "Location", Flags: []string{"url", "credentials", "credentials-file", "endpoint", "region", "ca-file", "host-key", "as-of"}},
	{Title: "Protection", Flags: []string{"append-only", "object-lock", "allow-project", "deletion-protection"}},
	{Title: "Labels", Flags: []string{"label"}},
	{Title: "Jobs", Flags: []string{"bandwidth", "max-jobs", "verify-schedule", "prune-schedule"}},
}

func addTargetFlags(sess *session.Session, cmd *cobra.Command) *targetFlags {
	t, f := &targetFlags{}, cmd.Flags()
	t.location.add(cmd)
	f.StringVar(&t.spec.CredentialsSecret, "credentials", "", "copy the credentials from the secret with this `NAME` in the default project")
	f.BoolVar(&t.spec.AppendOnly, "append-only", false, "never remove backups or chunks; for credentials that cannot delete")
	f.Func("object-lock", "protect each backup with S3 Object Lock for this `PERIOD`, such as 30d; a lock cannot be shortened",
		t.setObjectLock)
	f.StringSliceVar(&t.spec.Projects, "allow-project", nil, "let the members of this `PROJECT` use the target (repeatable)")
	addBandwidth(cmd, &t.spec.BytesPerSecond, "no limit")
	f.Uint32Var(&t.spec.MaxJobs, "max-jobs", 0, "run at most `N` backups at once (initially 4)")
	f.StringVar(&t.spec.VerifySchedule, "verify-schedule", "",
		"verify the backups on this `CRON` schedule in UTC, or \"never\" (initially daily)")
	f.StringVar(&t.spec.PruneSchedule, "prune-schedule", "",
		"prune the backups on this `CRON` schedule in UTC, or \"never\" (initially daily)")
	cmd.MarkFlagsMutuallyExclusive("credentials", "credentials-file")
	completion.Flag(sess, cmd, "credentials", completion.Names[*argonv1.Secret])
	completion.Flag(sess, cmd, "allow-project", completion.Names[*argonv1.Project])
	return t
}

func (t *targetFlags) setObjectLock(text string) error {
	period, err := model.ParseDuration(cmp.Or(text, "0"))
	if err != nil {
		return fmt.Errorf("invalid period %q (want a duration such as 12h, 30d or 1y)", text)
	}
	if t.spec.ObjectLock = nil; period > 0 {
		t.spec.ObjectLock = durationpb.New(time.Duration(period))
	}
	return nil
}

var targetColumns = []output.Column[target]{
	output.Text("name", func(t target) string { return t.GetMeta().GetName() }),
	output.Text("url", func(t target) string { return t.GetSpec().GetUrl() }),
	output.Text("protection", formatProtection),
	output.Text("stored", func(t target) string { return formatBytes(t.GetStatus().GetStoredBytes(), "") }),
	{Name: "damaged", Value: func(t target) output.Cell {
		cell := output.Number(len(t.GetStatus().GetDamagedBackupIds()))
		if len(t.GetStatus().GetDamagedBackupIds()) > 0 {
			cell.Color = output.Red
		}
		return cell
	}},
}

func formatProtection(t target) string {
	var list []string
	if t.GetSpec().GetAsOf() != "" {
		list = append(list, "read-only")
	}
	if t.GetSpec().GetAppendOnly() {
		list = append(list, "append-only")
	}
	if period := t.GetSpec().GetObjectLock().AsDuration(); period > 0 {
		list = append(list, "object lock "+model.Duration(period).String())
	}
	return strings.Join(list, ", ")
}

func targetDetails(t target) []output.Column[target] {
	var d output.Fields[target]
	spec := t.GetSpec()
	d.Add("damaged backups", strings.Join(t.GetStatus().GetDamagedBackupIds(), ", "))
	d.Add("endpoint", spec.GetEndpoint())
	d.Add("region", spec.GetRegion())
	if spec.GetCaPem() != "" {
		d.Add("tls", "custom CA")
	}
	d.Add("host key", spec.GetHostKey())
	d.Add("as of", spec.GetAsOf())
	d.Add("projects", strings.Join(spec.GetProjects(), ", "))
	d.Add("bandwidth", formatBytes(spec.GetBytesPerSecond(), "/s"))
	if spec.GetMaxJobs() > 0 {
		d.Add("max jobs", fmt.Sprint(spec.GetMaxJobs()))
	}
	d.Add("verify schedule", spec.GetVerifySchedule())
	d.Add("prune schedule", spec.GetPruneSchedule())
	d.Add("key fingerprint", t.GetStatus().GetKeyFingerprint())
	d.Add("created", output.Time(t.GetMeta().GetCreated()))
	return d
}
