package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/prometheus/common/model"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/retention"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
)

// This file implements ls, show, rm, verify and prune for --repository.

// pruneWait is how long a prune waits for running backups before it leaves the chunks to the next prune.
const pruneWait = time.Minute

func (r *repository) list(ctx context.Context, f output.Format, subject, policy string) error {
	list, _, err := r.matching(ctx, subject, policy)
	if err != nil {
		return err
	}
	return r.print(f, list)
}

func (r *repository) print(f output.Format, list []*argonv1.Backup) error {
	var views []view
	for _, b := range list {
		views = append(views, &argonv1.BackupView{Backup: b})
	}
	columns := slices.DeleteFunc(slices.Clone(backupColumns), func(c output.Column[view]) bool { return c.Name == "target" })
	return output.PrintList(r.sess.Out, f, views, columns)
}

func (r *repository) show(ctx context.Context, f output.Format, name string) error {
	b, err := r.find(ctx, name)
	if err != nil {
		return err
	}
	return showBackup(r.sess, f, &argonv1.BackupView{Backup: b, Target: r.spec.Url})
}

// remove checks all backups before it removes the first.
func (r *repository) remove(ctx context.Context, yes confirm.Flag, ids []string) error {
	lines := []string{"these backups will be removed permanently:"}
	for _, id := range ids {
		if !repo.ValidID(id) {
			return fmt.Errorf("invalid backup ID %q", id)
		}
		b, err := r.find(ctx, id)
		detail := record.FormatSubject(b.GetSubject()) + ", " + output.Time(b.GetTime())
		switch {
		case errors.Is(err, repo.ErrDamaged):
			detail = "damaged manifest"
		case err != nil:
			return err
		case locked(b, r.sess.Now()):
			return fmt.Errorf("backup %s is protected by Object Lock until %s", id, output.Time(b.GetLockedUntil()))
		}
		lines = append(lines, output.EscapeLine(fmt.Sprintf("  %s (%s)", id, detail)))
	}
	if err := confirm.Ask(ctx, r.sess, yes, lines, "remove"); err != nil {
		return err
	}
	return r.sess.ForEach(ids, "backup %s removed", func(id string) error { return r.Remove(ctx, id) })
}

func locked(b *argonv1.Backup, now time.Time) bool { return b.GetLockedUntil().AsTime().After(now) }

// verify checks one backup or, if name is empty, the whole repository.
func (r *repository) verify(ctx context.Context, f output.Format, name string) error {
	var ids []string
	if name != "" {
		b, err := r.find(ctx, name)
		if err != nil {
			return err
		}
		ids = append(ids, b.GetId())
	}
	bar := newBar(r.sess)
	res, err := r.Verify(ctx, repo.VerifyOptions{IDs: ids, Progress: func(done, total int64) { bar.show("verifying", done, total) }})
	if bar.Finish(); err != nil {
		return err
	}
	j := &argonv1.BackupJob{Type: record.JobVerify, State: record.JobSucceeded}
	j.Result = fmt.Sprintf("%s checked, %d damaged", english.Plural(res.Backups, "backup", ""), len(res.Damaged))
	for _, id := range slices.Sorted(maps.Keys(res.Damaged)) {
		j.State, j.Entries = record.JobFailed, append(j.Entries, &argonv1.BackupJobEntry{BackupId: id, Error: res.Damaged[id].Error()})
		warn(r.sess, []string{fmt.Sprintf("backup %s: %v", id, res.Damaged[id])})
	}
	if res.RecordErr != nil {
		j.Warnings = append(j.Warnings,
			fmt.Sprintf("the damage was not recorded, so the next backup will not repair it: %v", res.RecordErr))
	}
	return r.report(f, j)
}

// report prints an outcome. JSON and YAML output has the form of a job, as it has with a cluster.
func (r *repository) report(f output.Format, j job) (err error) {
	if warn(r.sess, j.GetWarnings()); j.GetState() == record.JobFailed {
		err = errors.New(j.GetResult())
	}
	if f != output.Table {
		return cmp.Or(err, output.PrintData(r.sess.Out, f, j))
	}
	if err == nil {
		fmt.Fprintln(r.sess.Out, j.GetResult())
	}
	return err
}

// pruneFlags holds retention rules. They come from flags, because the cluster may be compromised.
type pruneFlags struct {
	keep   argonv1.BackupRetention
	within model.Duration
	policy string
	zone   *time.Location
}

func addOfflinePrune(sess *session.Session, cmd *cobra.Command, format *output.Format, dryRun *bool) {
	p, f, names := &pruneFlags{zone: time.UTC}, cmd.Flags(), []string{"keep-within", "policy", "time-zone"}
	for _, r := range rules(&p.keep) {
		f.Uint32Var(r.count, "keep-"+r.name, 0, r.usage)
		names = append(names, "keep-"+r.name)
	}
	f.Func("keep-within", "keep all backups of the last `PERIOD`, such as 30d", p.within.Set)
	f.Func("policy", "remove only backups of the policy `NAME`", func(name string) error {
		if p.policy = name; name == "" { // An unset shell variable must not select all policies.
			return errors.New("the name is empty")
		}
		return nil
	})
	f.Func("time-zone", "time `ZONE` of the retention periods (default: UTC)", func(name string) (err error) {
		p.zone, err = time.LoadLocation(name)
		return err
	})
	addOffline(sess, cmd, func(ctx context.Context, r *repository, _ []string) error {
		if p.within > 0 {
			p.keep.Last = max(1, p.keep.Last)
		}
		if proto.Size(&p.keep) == 0 && slices.ContainsFunc(names, f.Changed) {
			return command.Usagef(cmd, "specify a retention rule that keeps backups, such as --keep-daily 7")
		}
		list, _, err := r.matching(ctx, "", p.policy)
		if err == nil && len(list) == 0 && p.policy != "" {
			err = fmt.Errorf("policy %s has no backups in %s", p.policy, r.spec.Url)
		}
		if err != nil {
			return err
		}
		return r.prune(ctx, *format, p.expired(list, sess.Now()), *dryRun)
	}, names...)
}

// expired applies the rules to the backups of each policy. Manual and locked backups never expire.
func (p *pruneFlags) expired(list []*argonv1.Backup, now time.Time) (expired []*argonv1.Backup) {
	byPolicy := map[string][]*argonv1.Backup{}
	for _, b := range list {
		byPolicy[b.GetPolicy()] = append(byPolicy[b.GetPolicy()], b)
	}
	delete(byPolicy, "")
	for _, name := range slices.Sorted(maps.Keys(byPolicy)) {
		expired = append(expired, retention.Expired(byPolicy[name], &p.keep, p.zone, nil)...)
	}
	return slices.DeleteFunc(expired, func(b *argonv1.Backup) bool {
		return locked(b, now) || p.within > 0 && now.Sub(b.GetTime().AsTime()) < time.Duration(p.within)
	})
}

func (r *repository) prune(ctx context.Context, f output.Format, expired []*argonv1.Backup, dryRun bool) error {
	if f == output.Table && len(expired) > 0 {
		if err := r.print(f, expired); err != nil {
			return err
		}
	}
	bar, j := newBar(r.sess), &argonv1.BackupJob{Type: record.JobPrune, State: record.JobSucceeded, DryRun: dryRun}
	o := repo.PruneOptions{DryRun: dryRun, Wait: pruneWait, Progress: bar.show}
	for _, b := range expired {
		o.Remove = append(o.Remove, b.GetId())
		j.Entries = append(j.Entries, &argonv1.BackupJobEntry{BackupId: b.GetId(), Subject: b.GetSubject(), Time: b.GetTime()})
	}
	res, err := r.Prune(ctx, o)
	if bar.Finish(); err != nil {
		return err
	}
	summary := "removed %s and freed %s"
	if dryRun {
		summary = "would remove %s and free %s"
	}
	j.Result = fmt.Sprintf(summary, english.Plural(len(expired), "backup", ""), output.Bytes(uint64(res.FreedBytes)))
	if res.DeferredBytes > 0 {
		j.Warnings = append(j.Warnings,
			fmt.Sprintf("%s of unused chunks remain, because a backup or a restore is running: prune again later",
				output.Bytes(uint64(res.DeferredBytes))))
	}
	return r.report(f, j)
}

// progressBar is a progress bar whose show method is safe for concurrent use.
type progressBar struct {
	mu sync.Mutex
	transfer.PhaseBar
}

func newBar(sess *session.Session) *progressBar {
	return &progressBar{PhaseBar: transfer.PhaseBar{Sess: sess}}
}

func (b *progressBar) show(phase string, done, total int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.Show(phase, uint64(done), uint64(total))
}
