package backup

import (
	"context"
	"path"
	"regexp"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/completion"
)

// This file lists names for shell completion.

func backupIDs(ctx context.Context, c *client.Client) ([]string, error) {
	return manifestNames(ctx, c, func(b *argonv1.Backup) []string { return []string{b.GetId()} })
}

// backupNames lists the values of a BACKUP argument.
func backupNames(ctx context.Context, c *client.Client) ([]string, error) {
	return manifestNames(ctx, c, func(b *argonv1.Backup) []string {
		return []string{b.GetId(), path.Join(b.GetSubject().GetKind(), b.GetSubject().GetName())}
	})
}

// shellSafe matches the names that may be offered to a shell. Manifests are untrusted, and Bash
// expands completions.
var shellSafe = regexp.MustCompile(`^\w[\w./-]*$`)

func manifestNames(ctx context.Context, c *client.Client, namesOf func(*argonv1.Backup) []string) (names []string, err error) {
	backups, _, err := listBackups(ctx, c, &argonv1.ListBackupsRequest{})
	for _, v := range backups {
		names = append(names, namesOf(v.GetBackup())...)
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return !shellSafe.MatchString(name) }), err
}

// subjectNames lists everything that can be backed up, as KIND/NAME.
func subjectNames(ctx context.Context, c *client.Client) ([]string, error) {
	subjects := []string{"cluster"}
	for kind, list := range map[string]completion.Lister{
		"machine": completion.Names[*argonv1.Machine], "app": completion.Names[*argonv1.App],
		"share": completion.Names[*argonv1.Share], "volume": completion.Names[*argonv1.Volume],
	} {
		names, err := list(ctx, c)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			subjects = append(subjects, kind+"/"+name)
		}
	}
	slices.Sort(subjects)
	return subjects, nil
}

func jobNames(ctx context.Context, c *client.Client) ([]string, error) {
	jobs, err := listJobs(ctx, c, &argonv1.ListBackupJobsRequest{})
	return completion.RecordNames(jobs, func(j job) job { return j }), err
}
