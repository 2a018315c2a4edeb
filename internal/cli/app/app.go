package app

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/network"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/secret"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// NewCommand returns the "argon app" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("app", "Run and manage containerized apps",
		`  argon app run web --image nginx:1.27 --instances 3 --publish 80:80
  argon app ls
  argon app logs web -f`,
		runCommand(sess), listCommand(sess), showCommand(sess), logsCommand(sess), execCommand(sess), attachCommand(sess),
		scaleCommand(sess), updateCommand(sess), historyCommand(sess), rollBackCommand(sess),
		restartCommand(sess), stopCommand(sess), startCommand(sess), removeCommand(sess))
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Short: "List apps", Example: "  argon app ls\n  argon app ls --prefix web-",
	}
	return crud.Commands[*argonv1.App]{Session: sess, Columns: appColumns}.List(cmd)
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show an app and its instances", Example: "  argon app show web",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.App]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Get[*argonv1.App](ctx, c, args[0])
		if err != nil {
			return err
		}
		if err := output.ShowOne(sess.Out, *f, res, appColumns, Details); err != nil || *f != output.Table ||
			len(res.GetStatus().GetInstances()) == 0 {
			return err
		}
		fmt.Fprintln(sess.Out)
		return output.PrintList(sess.Out, *f, res.GetStatus().GetInstances(), instanceColumns(sess))
	})
	return cmd
}

func scaleCommand(sess *session.Session) *cobra.Command {
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use: "scale NAME INSTANCES", Short: "Change the number of instances of an app",
		Long: `Sets the number of instances. With "all", one instance runs on every server.
Scaling down removes the highest-numbered instances.`,
		Example: "  argon app scale web 5\n  argon app scale agent all",
		Args:    command.Takes("NAME", "INSTANCES"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.App]),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	var instances instancesFlag
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if err := instances.Set(args[1]); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return changeApp(ctx, sess, c, args[0], wait, *f, instances.apply)
	})
	return cmd
}

// changeApp calls the "change" function to modify an app's spec, and waits until the app's
// instances match the new spec.
func changeApp(
	ctx context.Context, sess *session.Session, c *client.Client, name string, wait cliflag.Wait, f output.Format,
	change func(*argonv1.AppSpec),
) error {
	revision, err := setApp(ctx, sess, c, &client.Change{Name: name}, func(s *argonv1.AppSpec) error {
		change(s)
		return nil
	})
	if err != nil {
		return err
	}
	return awaitRevision(ctx, sess, c, name, revision, wait, f)
}

// setApp reads the app that req names and calls the "change" function to modify its spec. It
// returns the revision to which the instances are updated.
func setApp(
	ctx context.Context, sess *session.Session, c *client.Client, req *client.Change,
	change func(*argonv1.AppSpec) error,
) (revision uint32, err error) {
	app, err := client.Get[*argonv1.App](ctx, c, req.Name)
	if err != nil {
		return 0, err
	}
	if err := change(app.GetSpec()); err != nil {
		return 0, err
	}
	req.Spec, req.Fields, req.Revision = app.GetSpec(), client.WholeSpec(), app.GetMeta().GetRevision()
	set, err := client.Set[*argonv1.App](ctx, c, req)
	sess.Warn(set.GetWarnings())
	return set.GetResource().GetApp().GetStatus().GetRevision(), err
}

func historyCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "history NAME", Short: "Show the revision history of an app", Example: "  argon app history web",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.App]),
	}
	return crud.PrintList(sess, cmd, revisionColumns(),
		func(ctx context.Context, c *client.Client, args []string) ([]*argonv1.AppRevision, error) {
			res, err := client.Get[*argonv1.App](ctx, c, args[0])
			return res.GetStatus().GetHistory(), err
		})
}

func rollBackCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.RollBackAppRequest{}
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use: "rollback NAME", Short: "Roll an app back to an earlier revision",
		Long:    "Replaces the instances one at a time with an earlier revision. The number of\ninstances does not change.",
		Example: "  argon app rollback web\n  argon app rollback web --to 3    # a revision from 'argon app history'",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.App]),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.Flags().Uint32Var(&req.To, "to", 0,
		"restore this `REVISION` of the app (default: the most recent earlier revision that did not fail)")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		res, err := c.Apps.RollBackApp(ctx, req)
		if err != nil {
			return err
		}
		return awaitRevision(ctx, sess, c, args[0], res.GetApp().GetStatus().GetRevision(), wait, *f)
	})
	return cmd
}

// appVerb returns a command that changes an app's desired state and waits until the app reaches it.
func appVerb(
	sess *session.Session, verb, short, long string, call func(ctx context.Context, c *client.Client, name string) error,
) *cobra.Command {
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use: verb + " NAME", Short: short, Long: long, Example: "  argon app " + verb + " web",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.App]),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := call(ctx, c, args[0]); err != nil {
			return err
		}
		return awaitApp(ctx, sess, c, args[0], wait, *f)
	})
	return cmd
}

func startCommand(sess *session.Session) *cobra.Command {
	return appVerb(sess, "start", "Start a stopped app", "", func(ctx context.Context, c *client.Client, name string) error {
		_, err := c.Apps.StartApp(ctx, &argonv1.StartAppRequest{Name: name})
		return err
	})
}

func stopCommand(sess *session.Session) *cobra.Command {
	return appVerb(sess, "stop", "Stop all instances of an app",
		"Asks all instances to exit, and kills them after their stop timeout.",
		func(ctx context.Context, c *client.Client, name string) error {
			_, err := c.Apps.StopApp(ctx, &argonv1.StopAppRequest{Name: name})
			return err
		})
}

func restartCommand(sess *session.Session) *cobra.Command {
	return appVerb(sess, "restart", "Restart an app's instances one at a time",
		"", func(ctx context.Context, c *client.Client, name string) error {
			_, err := c.Apps.RestartApp(ctx, &argonv1.RestartAppRequest{Name: name})
			return err
		})
}

func removeCommand(sess *session.Session) *cobra.Command {
	var force bool
	var yes confirm.Flag
	cmd := &cobra.Command{
		Use: "rm NAME...", Short: "Remove apps and keep their volumes",
		Long: `Removes apps and keeps their volumes. If an app has stored keys or queues, the
command asks for confirmation. Without a terminal it then requires --yes.`,
		Example: "  argon app rm web\n  argon app rm web --force    # even if it is running",
		Args:    command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, completion.Names[*argonv1.App]),
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove the app even if it is running")
	yes.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "app %s removed", func(name string) error {
			return Remove(ctx, sess, c, name, force, yes)
		})
	})
	return cmd
}

func Remove(ctx context.Context, sess *session.Session, c *client.Client, name string, force bool, yes confirm.Flag) error {
	return confirm.Remove(ctx, sess, yes, "app", name, func(accepted []string) error {
		res, err := session.CallWithProgress(ctx, sess, "removing app "+name, c.Resources.DeleteResource,
			&argonv1.DeleteResourceRequest{Kind: "app", Name: name, Force: force, AcceptedLosses: accepted})
		if kept := res.GetKeptVolumes(); err == nil && len(kept) > 0 {
			fmt.Fprintf(sess.Err, "kept: volume %s (argon volume rm)\n", strings.Join(kept, ", "))
		}
		return err
	})
}

var appColumns = []output.Column[*argonv1.App]{
	output.Text("name", func(v *argonv1.App) string { return v.GetMeta().GetName() }),
	{Name: "instances", Value: func(v *argonv1.App) output.Cell {
		c := output.Plain(fmt.Sprintf("%d of %d", v.GetStatus().GetHealthy(), v.GetStatus().GetDesiredInstances()))
		switch {
		case v.GetStatus().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING:
			c.Text = record.FormatEnum(v.GetStatus().GetDesired())
		case v.GetSpec().GetJob() != nil:
			c.Text = fmt.Sprintf("%d of %d done", v.GetStatus().GetDone(), v.GetStatus().GetDesiredInstances())
			if v.GetStatus().GetFailed() > 0 {
				c = output.Cell{Text: fmt.Sprintf("%s, %d failed", c.Text, v.GetStatus().GetFailed()), Color: output.Red}
			}
		case v.GetStatus().GetDone() > 0:
			c.Text += fmt.Sprintf(", %d done", v.GetStatus().GetDone())
		case v.GetStatus().GetHealthy() == v.GetStatus().GetDesiredInstances():
			c.Color = output.Green
		default:
			c.Color = output.Yellow
		}
		return c
	}},
	output.Text("image", func(v *argonv1.App) string { return v.GetStatus().GetImage() }),
	output.Text("ports", func(v *argonv1.App) string {
		return workload.FormatPorts(v.GetSpec().GetTemplate().GetPorts())
	}),
	{Name: "revision", Value: func(v *argonv1.App) output.Cell { return output.Number(v.GetStatus().GetRevision()) }},
	{Name: "problem", Value: func(v *argonv1.App) output.Cell {
		return output.Cell{Text: appProblem(v), Color: output.Yellow}
	}},
}

// Details holds the extra columns that are shown for a single app.
var Details = []output.Column[*argonv1.App]{
	{Name: "command", Value: func(v *argonv1.App) output.Cell {
		c := v.GetSpec().GetTemplate().GetContainer()
		return output.Plain(strings.Join(slices.Concat(c.GetCommand(), c.GetArguments()), " "))
	}},
	{Name: "nic options", Value: func(v *argonv1.App) output.Cell {
		var list []string
		for i, nic := range v.GetSpec().GetTemplate().GetNetworks() {
			if options := network.FormatNICOptions(nic); options != "" {
				list = append(list, fmt.Sprintf("eth%d %s", i, options))
			}
		}
		return output.Plain(strings.Join(list, "; "))
	}},
	output.Text("schedule", formatSchedule),
	output.Text("next run", func(v *argonv1.App) string { return output.Time(v.GetStatus().GetNextRun()) }),
	output.Text("last run", func(v *argonv1.App) string { return output.Time(v.GetStatus().GetRunStarted()) }),
	output.Text("ended", func(v *argonv1.App) string { return output.Time(v.GetStatus().GetRunEnded()) }),
	output.Text("memory", func(v *argonv1.App) string {
		return output.Bytes(v.GetSpec().GetTemplate().GetMemoryBytes())
	}),
	output.Text("writable layer", func(v *argonv1.App) string {
		return output.Bytes(cmp.Or(v.GetSpec().GetTemplate().GetContainer().GetWritableLayerBytes(),
			container.DefaultLayerBytes))
	}),
	{Name: "pids limit", Value: func(v *argonv1.App) output.Cell {
		return output.Number(cmp.Or(v.GetSpec().GetTemplate().GetContainer().GetPidsLimit(), container.DefaultPidsLimit))
	}},
	output.Text("capabilities", func(v *argonv1.App) string {
		return strings.Join(v.GetSpec().GetTemplate().GetContainer().GetCapabilities(), ",")
	}),
	output.Text("options", func(v *argonv1.App) string {
		return formatOptions(v.GetSpec().GetTemplate().GetContainer())
	}),
	{Name: "on failure", Value: func(v *argonv1.App) output.Cell {
		if policy := v.GetSpec().GetTemplate().GetOnFailure(); policy != argonv1.FailoverPolicy_FAILOVER_POLICY_UNSPECIFIED {
			return output.Plain(record.FormatEnum(policy))
		}
		return output.Plain("auto (stay with a local volume, otherwise restart)")
	}},
	{Name: "health check", Value: healthCell},
	output.Text("backup hooks", formatHooks),
	{Name: "depends on", Value: dependenciesCell},
	{Name: "update order", Value: updateOrderCell},
	{Name: "on update failure", Value: func(v *argonv1.App) output.Cell {
		if action := v.GetSpec().GetOnUpdateFailure(); action != argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_UNSPECIFIED {
			return output.Plain(record.FormatEnum(action))
		}
		return output.Plain("auto")
	}},
	output.Text("update deadline", func(v *argonv1.App) string {
		return output.Duration(appplan.UpdateDeadline(v.GetSpec()))
	}),
	output.Text("shares", func(v *argonv1.App) string {
		return workload.FormatShares(v.GetSpec().GetTemplate().GetShares())
	}),
	{Name: "volumes", Value: func(v *argonv1.App) output.Cell {
		var list []string
		for _, volume := range v.GetSpec().GetVolumes() {
			text := volume.GetName() + " at " + volume.GetPath()
			if dir := volume.GetSubPath(); dir != "" {
				text += fmt.Sprintf(" (subpath %q)", dir)
			}
			if volume.GetNoCopy() {
				text += " (nocopy)"
			}
			if volume.GetReadOnly() {
				text += " (read-only)"
			}
			list = append(list, text)
		}
		return output.Plain(strings.Join(list, ", "))
	}},
	output.Text("messaging group", func(v *argonv1.App) string {
		return v.GetSpec().GetTemplate().GetContainer().GetMessagingGroup()
	}),
	output.Text("allows messaging", func(v *argonv1.App) string {
		return strings.Join(v.GetSpec().GetAllowMessaging(), ", ")
	}),
	{Name: "secrets", Value: func(v *argonv1.App) output.Cell {
		var list []string
		for _, use := range v.GetSpec().GetTemplate().GetContainer().GetSecrets() {
			list = append(list, use.GetName()+" in "+cmp.Or(use.GetVariable(), use.GetPath())+secret.FormatPermissions(use))
		}
		return output.Plain(strings.Join(list, ", "))
	}},
	output.Text("labels", func(v *argonv1.App) string {
		return output.Labels(v.GetMeta().GetLabels())
	}),
	{Name: "deletion protection", Value: func(v *argonv1.App) output.Cell { return output.ProtectionCell(v.GetMeta()) }},
	output.Text("changed", func(v *argonv1.App) string {
		return workload.FormatChange(v.GetMeta().GetLastChange())
	}),
	output.Text("created", func(v *argonv1.App) string {
		return output.Time(v.GetMeta().GetCreated())
	}),
	output.Text("id", func(v *argonv1.App) string { return v.GetMeta().GetId() }),
}

// InstanceSummary returns the table cell that shows an instance's state.
func InstanceSummary(v *argonv1.Machine) output.Cell {
	if v.GetStatus().GetUnhealthy() {
		return output.Cell{Text: "unhealthy", Color: output.Red}
	}
	return workload.MachineState(v)
}

// instanceColumns returns the columns for the instances of one app.
func instanceColumns(sess *session.Session) []output.Column[*argonv1.Machine] {
	type view = *argonv1.Machine
	return []output.Column[view]{
		{Name: "instance", Value: func(v view) output.Cell { return output.Number(v.GetStatus().GetInstanceOf().GetNumber()) }},
		{Name: "state", Value: InstanceSummary},
		output.Text("server", func(v view) string { return v.GetStatus().GetServerName() }),
		output.Text("addresses", func(v view) string { return strings.Join(workload.Addresses(v), ",") }),
		{Name: "revision", Value: func(v view) output.Cell { return output.Number(v.GetStatus().GetInstanceOf().GetRevision()) }},
		output.Text("since", func(v view) string {
			return output.Age(sess.Now(), v.GetStatus().GetSince())
		}),
		{Name: "failover", Value: failoverCell},
		output.Text("reason", func(v view) string {
			return cmp.Or(instanceReason(v.GetStatus()), instanceNote(v))
		}),
	}
}

// failoverCell shows an instance's failover target, and whether that server is ready.
func failoverCell(m *argonv1.Machine) output.Cell {
	target := m.GetStatus().GetFailoverTarget()
	if target != "" && !m.GetStatus().GetFailoverReady() {
		return output.Cell{Text: target + " (not ready)", Color: output.Yellow}
	}
	return output.Plain(target)
}

// instanceReason returns the reason for an instance's state. If there is no reason, it returns the
// error from a failed online resize, if any.
func instanceReason(s *argonv1.MachineStatus) string {
	for _, d := range s.GetDiskSizes() {
		if d.GetError() != "" {
			return cmp.Or(s.GetReason(), "online resize failed: "+d.GetError())
		}
	}
	return s.GetReason()
}

// revisionColumns returns the columns for an app's revision history.
func revisionColumns() []output.Column[*argonv1.AppRevision] {
	return []output.Column[*argonv1.AppRevision]{
		{Name: "revision", Value: func(r *argonv1.AppRevision) output.Cell { return output.Number(r.GetRevision()) }},
		output.Text("until", func(r *argonv1.AppRevision) string { return output.Time(r.GetSince()) }),
		{Name: "command", Value: func(r *argonv1.AppRevision) output.Cell {
			c := r.GetSpec().GetTemplate().GetContainer()
			return output.Plain(strings.Join(slices.Concat(c.GetCommand(), c.GetArguments()), " "))
		}},
		output.Text("image", func(r *argonv1.AppRevision) string {
			return r.GetSpec().GetTemplate().GetContainer().GetImageId()
		}),
		{Name: "failure", Value: func(r *argonv1.AppRevision) output.Cell {
			return output.Cell{Text: r.GetFailure(), Color: output.Yellow}
		}},
	}
}

// instancesFlag is a number of instances, or "all" for one on every server.
type instancesFlag struct {
	text       string
	instances  uint32
	everywhere bool
}

func (c *instancesFlag) String() string { return c.text }

func (c *instancesFlag) Type() string { return "N|all" }

func (c *instancesFlag) Set(text string) error {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil && text != "all" {
		return fmt.Errorf("invalid instance count %q (want a number, or all for one on every server)", text)
	}
	*c = instancesFlag{text, uint32(n), text == "all"}
	return nil
}

func (c *instancesFlag) apply(s *argonv1.AppSpec) {
	s.Instances, s.Everywhere = new(c.instances), c.everywhere
}
