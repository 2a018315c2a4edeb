package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/retention"
	backuptarget "github.com/argon-cluster/argon/internal/backup/target"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

// This file opens a repository directly, which needs no cluster (invariant B1).

// repository is the repository that --repository names.
type repository struct {
	*repo.Repository
	sess *session.Session
	spec argonv1.BackupTargetSpec
}

// addOffline adds --repository and its related flags. If --repository is given, run replaces the
// command's RunE. ownFlags names further flags that require --repository.
func addOffline(
	sess *session.Session, cmd *cobra.Command, run func(ctx context.Context, r *repository, args []string) error,
	ownFlags ...string,
) {
	var location locationFlags
	r, f, online := &repository{sess: sess}, cmd.Flags(), cmd.RunE
	f.StringVar(&r.spec.Url, "repository", "", "open the repository at this `URL` or directory directly, without a cluster")
	keyFile := f.String("key-file", "", "open the repository with the recovery key in `FILE`")
	location.add(cmd)
	completion.Files(cmd, "repository", "key-file")
	flags := append([]string{
		"repository", "key-file", "credentials-file", "endpoint", "region", "ca-file", "host-key", "as-of",
	}, ownFlags...)
	var common []string
	f.VisitAll(func(flag *pflag.Flag) {
		if !slices.Contains(flags, flag.Name) {
			common = append(common, flag.Name)
		}
	})
	command.GroupFlags(cmd, []command.FlagGroup{{Title: "General", Flags: common}, {Title: "Without a cluster", Flags: flags}})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !f.Changed("repository") && online != nil {
			if i := slices.IndexFunc(flags, f.Changed); i >= 0 {
				return command.Usagef(cmd, "--%s requires --repository", flags[i])
			}
			return online(cmd, args)
		}
		for _, name := range []string{"target", "no-wait", "timeout", "server"} {
			if f.Changed(name) {
				return command.Usagef(cmd, "--%s cannot be combined with --repository", name)
			}
		}
		if r.spec.Url == "" || *keyFile == "" {
			return command.Usagef(cmd, "specify both --repository and --key-file")
		}
		if err := r.open(cmd.Context(), location, *keyFile); err != nil {
			return err
		}
		defer r.Close()
		return run(cmd.Context(), r, args)
	}
}

func (r *repository) open(ctx context.Context, location locationFlags, keyFile string) error {
	text, err := readText("--key-file", keyFile)
	if err != nil {
		return err
	}
	key, err := repo.ParseKey(text)
	if err != nil {
		return fmt.Errorf("--key-file %s: %w", keyFile, err)
	}
	credentials, err := location.read(&r.spec, r.sess.Now())
	if err == nil && !strings.Contains(r.spec.Url, "://") {
		r.spec.Url, err = filepath.Abs(r.spec.Url)
	}
	if err != nil {
		return err
	}
	b, err := backuptarget.Open(ctx, &r.spec, credentials)
	if err != nil {
		return err
	}
	if r.Repository, err = repo.Open(ctx, b, key); err != nil {
		return errors.Join(fmt.Errorf("open %s: %w", r.spec.Url, err), b.Close())
	}
	return nil
}

// matching returns the backups of a KIND/NAME and a policy, either of which may be empty. If the user
// has selected a project, it returns only that project's backups. It also returns the IDs of all unreadable backups.
func (r *repository) matching(ctx context.Context, name, policy string) (list []*argonv1.Backup, unreadable []string, err error) {
	var subject *argonv1.BackupSubject
	project := record.ProjectKey(r.sess.Project)
	if name != "" {
		if subject, err = backupplan.ParseSubject(name, project); err != nil {
			return nil, nil, err
		}
	}
	all, unreadable, err := r.List(ctx)
	for _, id := range unreadable {
		warn(r.sess, []string{"the manifest of backup " + id + " is damaged or missing"})
	}
	for _, b := range all {
		switch s := b.GetSubject(); {
		case policy != "" && policy != b.GetPolicy():
		case subject != nil && record.FormatSubject(s) != record.FormatSubject(subject):
		case subject == nil && r.sess.Project != "" && s.GetProject() != project:
		default:
			list = append(list, b)
		}
	}
	return list, unreadable, err
}

// find resolves a BACKUP argument.
func (r *repository) find(ctx context.Context, name string) (*argonv1.Backup, error) {
	notFound := fmt.Errorf("backup %s not found in %s", name, r.spec.Url)
	if repo.ValidID(name) {
		b, err := r.Get(ctx, name)
		if errors.Is(err, fs.ErrNotExist) {
			err = notFound
		}
		return b, err
	}
	list, unreadable, err := r.matching(ctx, name, "")
	b := retention.Latest(list, func(*argonv1.Backup) bool { return true })
	switch {
	case err != nil || name == "" || b == nil:
		return nil, cmp.Or(err, notFound)
	case slices.ContainsFunc(list, func(other *argonv1.Backup) bool { return other.GetClusterId() != b.GetClusterId() }):
		warn(r.sess, []string{
			fmt.Sprintf("several clusters have backups of %s; using %s from cluster %s",
				name, b.GetId(), b.GetClusterName()),
		})
	}
	return b, retention.CheckLatest(b, unreadable)
}
