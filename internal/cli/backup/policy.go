package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func policyCommand(sess *session.Session) *cobra.Command {
	return command.Group("policy", "Schedule backups and set their retention",
		`  argon backup policy create nightly --target offsite --schedule "0 2 * * *"
  argon backup policy run nightly`,
		policyCreateCommand(sess), policyListCommand(sess), policyShowCommand(sess), policySetCommand(sess), policyRunCommand(sess), policyRemoveCommand(sess))
}

func policyCreateCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a backup policy",
		Long: `Backs up the cluster's configuration and the selected machines, apps, shares and
standalone volumes on a schedule. By default, the policy selects all of them.

A backup is kept if any retention rule keeps it. Periods without a backup do not
count. Without a rule, all backups are kept.`,
		Example: `  argon backup policy create nightly --target offsite --schedule "0 2 * * *"
      --select env=prod --keep-daily 7 --keep-weekly 4`,
		Args: command.Takes("NAME"),
	}
	f, flags := cliflag.AddFormat(cmd), addPolicyFlags(sess, cmd)
	_ = cmd.MarkFlagRequired("schedule")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		flags.spec.Keep = flags.retention(nil)
		res, err := c.Backups.CreateBackupPolicy(ctx, &argonv1.CreateBackupPolicyRequest{Name: args[0], Spec: &flags.spec})
		if err != nil {
			return err
		}
		return printPolicy(sess, *f, res.GetPolicy())
	})
	return cmd
}

func policyListCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List backup policies and the workloads that none covers", Example: "  argon backup policy ls", Args: command.NoArgs}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListBackupPoliciesRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		policies, uncovered, err := listPolicies(ctx, c, req)
		if err != nil {
			return err
		}
		if err := output.PrintList(sess.Out, *f, policies, policyColumns); err != nil {
			return err
		}
		return appendTable(sess, *f, uncovered, []output.Column[*argonv1.BackupSubject]{output.Text("not covered", record.FormatSubject)})
	})
	return cmd
}

func policyShowCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show a backup policy and the last backup of each subject", Example: "  argon backup policy show nightly",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, policyNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Backups.GetBackupPolicy(ctx, &argonv1.GetBackupPolicyRequest{Name: args[0]})
		if err != nil {
			return err
		}
		if err := output.ShowOne(sess.Out, *f, res.GetPolicy(), policyColumns, policyDetails(res.GetPolicy())); err != nil {
			return err
		}
		return appendTable(sess, *f, res.GetPolicy().GetSubjects(), coverageColumns)
	})
	return cmd
}

func policySetCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change, pause or resume a backup policy",
		Long: `Changes the given settings. --select and --in-project replace their lists, and
an empty value clears the list. A count of 0 removes a retention rule.`,
		Example: "  argon backup policy set nightly --keep-monthly 12\n  argon backup policy set nightly --paused=false",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, policyNames),
	}
	f, flags := cliflag.AddFormat(cmd), addPolicyFlags(sess, cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req := &argonv1.SetBackupPolicyRequest{Name: args[0], Spec: &flags.spec, UpdateMask: changedFields(cmd, policyFields)}
		if len(req.UpdateMask.Paths) == 0 {
			return command.Usagef(cmd, "specify at least one setting to change")
		}
		if slices.Contains(req.UpdateMask.Paths, "keep") {
			res, err := c.Backups.GetBackupPolicy(ctx, &argonv1.GetBackupPolicyRequest{Name: args[0]})
			if err != nil {
				return err
			}
			old := res.GetPolicy().GetPolicy()
			req.Spec.Keep, req.Revision = flags.retention(old.GetSpec().GetKeep()), old.GetMeta().GetRevision()
		}
		res, err := c.Backups.SetBackupPolicy(ctx, req)
		if err != nil {
			return err
		}
		return printPolicy(sess, *f, res.GetPolicy())
	})
	return cmd
}

func policyRunCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "run NAME", Short: "Start a policy's backups now", Example: "  argon backup policy run nightly",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, policyNames),
	}
	follow := addFollower(sess, cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Backups.RunBackupPolicy(ctx, &argonv1.RunBackupPolicyRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return follow.all(ctx, c, res.GetJobs())
	})
	return cmd
}

func policyRemoveCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Short: "Remove backup policies and keep their backups", Example: "  argon backup policy rm nightly",
		Args: command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, policyNames),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "backup policy %s removed", func(name string) error {
				_, err := c.Backups.RemoveBackupPolicy(ctx, &argonv1.RemoveBackupPolicyRequest{Name: name})
				return err
			})
		}),
	}
}

// policyFlags holds the flags that "policy create" and "policy set" share.
type policyFlags struct {
	cmd  *cobra.Command
	spec argonv1.BackupPolicySpec
	keep argonv1.BackupRetention
}

// policyFields maps each flag to its field in a BackupPolicySpec.
var policyFields = map[string]string{
	"target": "target", "schedule": "schedule", "time-zone": "time_zone", "select": "selector", "in-project": "projects",
	"memory": "memory", "bandwidth": "bytes_per_second", "paused": "paused",
	"keep-last": "keep", "keep-hourly": "keep", "keep-daily": "keep", "keep-weekly": "keep", "keep-monthly": "keep", "keep-yearly": "keep",
}

func addPolicyFlags(sess *session.Session, cmd *cobra.Command) *policyFlags {
	p, f := &policyFlags{cmd: cmd, spec: argonv1.BackupPolicySpec{Selector: map[string]string{}}}, cmd.Flags()
	addTarget(sess, cmd, &p.spec.Target, "store the backups in the backup target `NAME`; optional if there is only one")
	f.StringVar(&p.spec.Schedule, "schedule", "", "back up on this `CRON` schedule, such as \"0 2 * * *\" or @hourly")
	f.StringVar(&p.spec.TimeZone, "time-zone", "", "time `ZONE` of the schedule and the retention periods (initially UTC)")
	f.Func("select", "back up only subjects with the label `KEY=VALUE` (repeatable; all must match)", p.addLabels)
	f.StringSliceVar(&p.spec.Projects, "in-project", nil, "back up only subjects in this `PROJECT` (repeatable)")
	for _, r := range rules(&p.keep) {
		f.Uint32Var(r.count, "keep-"+r.name, 0, r.usage)
	}
	f.BoolVar(&p.spec.Memory, "memory", false, "include the memory of running machines")
	addBandwidth(cmd, &p.spec.BytesPerSecond, "the target's limit")
	f.BoolVar(&p.spec.Paused, "paused", false, "suspend the schedule and the retention rules")
	completion.Flag(sess, cmd, "in-project", completion.ProjectNames)
	return p
}

func (p *policyFlags) addLabels(text string) error {
	if text == "" {
		return nil
	}
	for label := range strings.SplitSeq(text, ",") {
		key, value, _ := strings.Cut(label, "=")
		if key == "" || value == "" {
			return fmt.Errorf("%q is not KEY=VALUE", label)
		}
		if p.spec.Selector[key] != "" {
			return fmt.Errorf("names the label %s twice", key)
		}
		p.spec.Selector[key] = value
	}
	return nil
}

// retention applies the --keep flags to the old rules. It returns nil if no rule remains.
func (p *policyFlags) retention(old *argonv1.BackupRetention) *argonv1.BackupRetention {
	for i, r := range rules(&p.keep) {
		if !p.cmd.Flags().Changed("keep-" + r.name) {
			*r.count = *rules(old)[i].count
		}
	}
	if formatRetention(&p.keep) == "" {
		return nil
	}
	return &p.keep
}

// rule refers to one field of a BackupRetention.
type rule struct {
	name  string
	count *uint32
	usage string
}

func rules(keep *argonv1.BackupRetention) []rule {
	const each = "keep one backup for each of the last `N` backed-up "
	keep = cmp.Or(keep, &argonv1.BackupRetention{})
	return []rule{
		{"last", &keep.Last, "keep the last `N` backups"},
		{"hourly", &keep.Hourly, each + "hours"},
		{"daily", &keep.Daily, each + "days"},
		{"weekly", &keep.Weekly, each + "weeks"},
		{"monthly", &keep.Monthly, each + "months"},
		{"yearly", &keep.Yearly, each + "years"},
	}
}

func formatRetention(keep *argonv1.BackupRetention) string {
	var list []string
	for _, r := range rules(keep) {
		if *r.count > 0 {
			list = append(list, fmt.Sprintf("%s=%d", r.name, *r.count))
		}
	}
	return strings.Join(list, ",")
}

func listPolicies(ctx context.Context, c *client.Client, req *argonv1.ListBackupPoliciesRequest) (policies []policy, uncovered []*argonv1.BackupSubject, err error) {
	policies, err = query.Collect(client.All(ctx, c.Backups.ListBackupPolicies, req, func(res *argonv1.ListBackupPoliciesResponse) []policy {
		uncovered = append(uncovered, res.GetUncovered()...)
		return res.GetPolicies()
	}))
	return policies, uncovered, err
}

// printPolicy prints a new or changed policy, and warns about a selector that may be mistyped.
func printPolicy(sess *session.Session, f output.Format, p policy) error {
	if !slices.ContainsFunc(p.GetSubjects(), func(c coverage) bool { return c.GetSubject().GetName() != "" }) {
		sess.Warn([]string{"the policy currently selects no machine, app, share or volume"})
	}
	return output.PrintOne(sess.Out, f, p, policyColumns)
}

var policyColumns = []output.Column[policy]{
	output.Text("name", func(p policy) string { return p.GetPolicy().GetMeta().GetName() }),
	output.Text("target", func(p policy) string { return p.GetPolicy().GetSpec().GetTarget() }),
	output.Text("schedule", func(p policy) string { return p.GetPolicy().GetSpec().GetSchedule() }),
	output.Text("keep", func(p policy) string { return cmp.Or(formatRetention(p.GetPolicy().GetSpec().GetKeep()), "all") }),
	{Name: "subjects", Value: func(p policy) output.Cell {
		failed := slices.DeleteFunc(slices.Clone(p.GetSubjects()), func(c coverage) bool { return c.GetProblem() == "" })
		if len(failed) > 0 {
			return output.Cell{Text: fmt.Sprintf("%d, %d failed", len(p.GetSubjects()), len(failed)), Color: output.Red}
		}
		return output.Number(len(p.GetSubjects()))
	}},
	{Name: "next run", Value: func(p policy) output.Cell {
		if p.GetPolicy().GetSpec().GetPaused() {
			return output.Cell{Text: "paused", Color: output.Yellow}
		}
		return output.Plain(output.Time(p.GetNextRun()))
	}},
}

func policyDetails(p policy) (d details[policy]) {
	spec := p.GetPolicy().GetSpec()
	d.add("time zone", cmp.Or(spec.GetTimeZone(), "UTC"))
	d.add("selector", cmp.Or(output.Labels(spec.GetSelector()), "all"))
	d.add("projects", cmp.Or(strings.Join(spec.GetProjects(), ", "), "all"))
	if spec.GetMemory() {
		d.add("memory", "included")
	}
	d.add("bandwidth", formatBytes(spec.GetBytesPerSecond(), "/s"))
	d.add("created", output.Time(p.GetPolicy().GetMeta().GetCreated()))
	return d
}

type coverage = *argonv1.BackupCoverage

var coverageColumns = []output.Column[coverage]{
	output.Text("subject", func(c coverage) string { return record.FormatSubject(c.GetSubject()) }),
	output.Text("last success", func(c coverage) string { return cmp.Or(output.Time(c.GetLastSuccess()), "never") }),
	output.Text("problem", coverage.GetProblem),
}
