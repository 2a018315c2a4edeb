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
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func policyCommand(sess *session.Session) *cobra.Command {
	policies := crud.Commands[policy]{
		Session: sess, Columns: policyColumns, Details: policyDetails,
		AfterShow: func(p policy) error {
			return appendTable(sess, output.Table, p.GetStatus().GetSubjects(), coverageColumns)
		},
		AfterList: func(ctx context.Context, c *client.Client) error { return printUncovered(ctx, sess, c) },
	}
	return command.Group("policy", "Schedule backups and set their retention",
		`  argon backup policy create nightly --target offsite --schedule "0 2 * * *"
  argon backup policy run nightly`,
		policyCreateCommand(policies),
		policies.List(&cobra.Command{
			Short: "List backup policies and the workloads that none covers", Example: "  argon backup policy ls",
		}),
		policies.Show(&cobra.Command{
			Short: "Show a backup policy and the last backup of each subject", Example: "  argon backup policy show nightly",
		}),
		policySetCommand(policies),
		policyRunCommand(sess),
		policies.Remove(&cobra.Command{
			Short: "Remove backup policies and keep their backups", Example: "  argon backup policy rm nightly",
		}),
	)
}

func printUncovered(ctx context.Context, sess *session.Session, c *client.Client) error {
	req, subjects := &argonv1.ListUncoveredSubjectsRequest{}, (*argonv1.ListUncoveredSubjectsResponse).GetSubjects
	uncovered, err := query.Collect(client.All(ctx, c.Backups.ListUncoveredSubjects, req, subjects))
	if err != nil {
		return err
	}
	columns := []output.Column[*argonv1.BackupSubject]{output.Text("not covered", record.FormatSubject)}
	return appendTable(sess, output.Table, uncovered, columns)
}

func policyCreateCommand(policies crud.Commands[policy]) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Create a backup policy",
		Long: `Backs up the cluster's configuration and the selected machines, apps, shares and
standalone volumes on a schedule. By default, the policy selects all of them.

A backup is kept if any retention rule keeps it. Periods without a backup do not
count. Without a rule, all backups are kept.`,
		Example: `  argon backup policy create nightly --target offsite --schedule "0 2 * * *"
      --select env=prod --keep-daily 7 --keep-weekly 4`,
	}
	spec := addPolicyFlags(policies.Session, cmd)
	_ = cmd.MarkFlagRequired("schedule")
	return policies.Create(cmd, spec)
}

func policySetCommand(policies crud.Commands[policy]) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Change, pause or resume a backup policy",
		Long: `Changes the given settings. --select and --in-project replace their lists, and
an empty value clears the list. A count of 0 removes a retention rule.`,
		Example: "  argon backup policy set nightly --keep-monthly 12\n  argon backup policy set nightly --paused=false",
	}
	fields := map[string]string{
		"target": "target", "schedule": "schedule", "time-zone": "time_zone", "select": "selector", "in-project": "projects",
		"memory": "memory", "bandwidth": "bytes_per_second", "paused": "paused",
	}
	for _, r := range rules(nil) {
		fields["keep-"+r.name] = "keep." + r.name
	}
	return policies.Set(cmd, addPolicyFlags(policies.Session, cmd), fields, nil)
}

func policyRunCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "run NAME", Short: "Start a policy's backups now", Example: "  argon backup policy run nightly",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[policy]),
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

func addPolicyFlags(sess *session.Session, cmd *cobra.Command) *argonv1.BackupPolicySpec {
	spec, f := &argonv1.BackupPolicySpec{Selector: map[string]string{}, Keep: &argonv1.BackupRetention{}}, cmd.Flags()
	addTarget(sess, cmd, &spec.Target, "store the backups in the backup target `NAME`; optional if there is only one")
	f.StringVar(&spec.Schedule, "schedule", "", "back up on this `CRON` schedule, such as \"0 2 * * *\" or @hourly")
	f.StringVar(&spec.TimeZone, "time-zone", "", "time `ZONE` of the schedule and the retention periods (initially UTC)")
	f.Func("select", "back up only subjects with the label `KEY=VALUE` (repeatable; all must match)",
		func(text string) error { return addLabels(spec.Selector, text) })
	f.StringSliceVar(&spec.Projects, "in-project", nil, "back up only subjects in this `PROJECT` (repeatable)")
	for _, r := range rules(spec.Keep) {
		f.Uint32Var(r.count, "keep-"+r.name, 0, r.usage)
	}
	f.BoolVar(&spec.Memory, "memory", false, "include the memory of running machines")
	addBandwidth(cmd, &spec.BytesPerSecond, "the target's limit")
	f.BoolVar(&spec.Paused, "paused", false, "suspend the schedule and the retention rules")
	completion.Flag(sess, cmd, "in-project", completion.Names[*argonv1.Project])
	return spec
}

func addLabels(selector map[string]string, text string) error {
	if text == "" {
		return nil
	}
	for label := range strings.SplitSeq(text, ",") {
		key, value, _ := strings.Cut(label, "=")
		if key == "" || value == "" {
			return fmt.Errorf("%q is not KEY=VALUE", label)
		}
		if selector[key] != "" {
			return fmt.Errorf("names the label %s twice", key)
		}
		selector[key] = value
	}
	return nil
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

var policyColumns = []output.Column[policy]{
	output.Text("name", func(p policy) string { return p.GetMeta().GetName() }),
	output.Text("target", func(p policy) string { return p.GetSpec().GetTarget() }),
	output.Text("schedule", func(p policy) string { return p.GetSpec().GetSchedule() }),
	output.Text("keep", func(p policy) string { return cmp.Or(formatRetention(p.GetSpec().GetKeep()), "all") }),
	{Name: "subjects", Value: func(p policy) output.Cell {
		failed := slices.DeleteFunc(slices.Clone(p.GetStatus().GetSubjects()), func(c coverage) bool { return c.GetProblem() == "" })
		if len(failed) > 0 {
			return output.Cell{Text: fmt.Sprintf("%d, %d failed", len(p.GetStatus().GetSubjects()), len(failed)), Color: output.Red}
		}
		return output.Number(len(p.GetStatus().GetSubjects()))
	}},
	{Name: "next run", Value: func(p policy) output.Cell {
		if p.GetSpec().GetPaused() {
			return output.Cell{Text: "paused", Color: output.Yellow}
		}
		return output.Plain(output.Time(p.GetStatus().GetNextRun()))
	}},
}

func policyDetails(p policy) []output.Column[policy] {
	var d output.Fields[policy]
	spec := p.GetSpec()
	d.Add("time zone", cmp.Or(spec.GetTimeZone(), "UTC"))
	d.Add("selector", cmp.Or(output.Labels(spec.GetSelector()), "all"))
	d.Add("projects", cmp.Or(strings.Join(spec.GetProjects(), ", "), "all"))
	if spec.GetMemory() {
		d.Add("memory", "included")
	}
	d.Add("bandwidth", formatBytes(spec.GetBytesPerSecond(), "/s"))
	d.Add("created", output.Time(p.GetMeta().GetCreated()))
	return d
}

type coverage = *argonv1.BackupCoverage

var coverageColumns = []output.Column[coverage]{
	output.Text("subject", func(c coverage) string { return record.FormatSubject(c.GetSubject()) }),
	output.Text("last success", func(c coverage) string { return cmp.Or(output.Time(c.GetLastSuccess()), "never") }),
	output.Text("problem", coverage.GetProblem),
}
