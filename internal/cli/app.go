package cli

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

func (a *session) appCommand() *cobra.Command {
	return group("app", "Software in copies, in containers on all servers",
		`  argon app run web --image nginx:1.27 --instances 3 --publish 80:80
  argon app ls
  argon app logs web -f`,
		a.appRunCommand(), a.appListCommand(), a.appShowCommand(), a.appLogsCommand(), a.appExecCommand(), a.appAttachCommand(),
		a.appScaleCommand(), a.appUpdateCommand(), a.appHistoryCommand(), a.appRollBackCommand(),
		a.appRestartCommand(), a.appStopCommand(), a.appStartCommand(), a.appRemoveCommand())
}

func (a *session) appListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls", Short: "List the programs", Example: "  argon app ls\n  argon app ls --prefix web-", Args: noArgs,
	}
	f := addFormat(cmd)
	req := &argonv1.ListAppsRequest{}
	addPrefix(cmd, &req.NamePrefix)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := every(client.All(ctx, c.Apps.ListApps, req, (*argonv1.ListAppsResponse).GetApps))
		if err != nil {
			return err
		}
		return printList(a, *f, list, appColumns)
	})
	return cmd
}

func (a *session) appShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show one program, and where its copies run", Example: "  argon app show web",
		Args: takes("NAME"), ValidArgsFunction: a.complete(appNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Apps.GetApp, &argonv1.GetAppRequest{Name: args[0]})
		if err != nil {
			return err
		}
		if err := showOne(a, *f, res.GetApp(), appColumns, appDetails); err != nil || *f != formatTable || len(res.GetApp().GetInstances()) == 0 {
			return err
		}
		fmt.Fprintln(a.out)
		return printList(a, *f, res.GetApp().GetInstances(), a.copyColumns())
	})
	return cmd
}

func (a *session) appScaleCommand() *cobra.Command {
	var wait waitFlags
	cmd := &cobra.Command{
		Use: "scale NAME COPIES", Short: "Have more or fewer copies of a program",
		Long: `Has so many copies run, or one on every server with "all". If there are too
many, the last ones go.`,
		Example: "  argon app scale web 5\n  argon app scale agent all",
		Args:    takes("NAME", "COPIES"), ValidArgsFunction: a.complete(appNames),
	}
	f := addFormat(cmd)
	wait.add(cmd)
	var copies copiesFlag
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if err := copies.Set(args[1]); err != nil {
			return usage(cmd, "%v", err)
		}
		return nil
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		return a.changeApp(ctx, c, args[0], wait, *f, copies.give)
	})
	return cmd
}

// changeApp reads a program, changes its spec, and waits until its copies are so.
func (a *session) changeApp(ctx context.Context, c *client.Client, name string, wait waitFlags, f format, change func(*argonv1.AppSpec)) error {
	revision, err := setApp(ctx, c, &argonv1.SetAppRequest{Name: name}, func(s *argonv1.AppSpec) error {
		change(s)
		return nil
	})
	if err != nil {
		return err
	}
	return a.awaitRevision(ctx, c, name, revision, wait, f)
}

// setApp reads the program that a request is about and changes its spec. It returns the revision
// that its copies become.
func setApp(ctx context.Context, c *client.Client, req *argonv1.SetAppRequest, change func(*argonv1.AppSpec) error) (revision uint32, err error) {
	now, err := client.Call(ctx, c.Apps.GetApp, &argonv1.GetAppRequest{Name: req.GetName()})
	if err != nil {
		return 0, err
	}
	g := now.GetApp().GetApp()
	if err := change(g.GetSpec()); err != nil {
		return 0, err
	}
	req.Spec, req.Revision = g.GetSpec(), g.GetMeta().GetRevision()
	set, err := client.Call(ctx, c.Apps.SetApp, req)
	return set.GetApp().GetApp().GetRevision(), err
}

func (a *session) appHistoryCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "history NAME", Short: "Show what a program was", Example: "  argon app history web",
		Args: takes("NAME"), ValidArgsFunction: a.complete(appNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Apps.GetApp, &argonv1.GetAppRequest{Name: args[0]})
		if err != nil {
			return err
		}
		images, err := every(client.All(ctx, c.Images.ListImages, &argonv1.ListImagesRequest{}, (*argonv1.ListImagesResponse).GetImages))
		if err != nil {
			return err
		}
		names := map[string]string{}
		for _, i := range images {
			names[i.GetMeta().GetId()] = i.GetMeta().GetName()
		}
		return printList(a, *f, res.GetApp().GetApp().GetHistory(), revisionColumns(names))
	})
	return cmd
}

func (a *session) appRollBackCommand() *cobra.Command {
	req := &argonv1.RollBackAppRequest{}
	var wait waitFlags
	cmd := &cobra.Command{
		Use: "rollback NAME", Short: "Make a program what it was before",
		Long:    "Replaces its copies, one after the other, by what they were. Their number stays.",
		Example: "  argon app rollback web\n  argon app rollback web --to 3    # as 'argon app history' says",
		Args:    takes("NAME"), ValidArgsFunction: a.complete(appNames),
	}
	f := addFormat(cmd)
	wait.add(cmd)
	cmd.Flags().Uint32Var(&req.To, "to", 0, "the `REVISION` to go back to (default: the latest that did not fail)")
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		if _, err := client.Call(ctx, c.Apps.RollBackApp, req); err != nil {
			return err
		}
		return a.awaitApp(ctx, c, args[0], wait, *f)
	})
	return cmd
}

// appVerb is a command that wants something else of a program, and waits until it is so.
func (a *session) appVerb(verb, short, long string, call func(ctx context.Context, c *client.Client, name string) error) *cobra.Command {
	var wait waitFlags
	cmd := &cobra.Command{
		Use: verb + " NAME", Short: short, Long: long, Example: "  argon app " + verb + " web",
		Args: takes("NAME"), ValidArgsFunction: a.complete(appNames),
	}
	f := addFormat(cmd)
	wait.add(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := call(ctx, c, args[0]); err != nil {
			return err
		}
		return a.awaitApp(ctx, c, args[0], wait, *f)
	})
	return cmd
}

func (a *session) appStartCommand() *cobra.Command {
	return a.appVerb("start", "Start a program that was stopped", "", func(ctx context.Context, c *client.Client, name string) error {
		_, err := client.Call(ctx, c.Apps.StartApp, &argonv1.StartAppRequest{Name: name})
		return err
	})
}

func (a *session) appStopCommand() *cobra.Command {
	return a.appVerb("stop", "Stop all copies of a program", "Asks all copies to end, and ends them after their stop timeout.", func(ctx context.Context, c *client.Client, name string) error {
		_, err := client.Call(ctx, c.Apps.StopApp, &argonv1.StopAppRequest{Name: name})
		return err
	})
}

func (a *session) appRestartCommand() *cobra.Command {
	return a.appVerb("restart", "Stop and start a program's copies, one after the other", "", func(ctx context.Context, c *client.Client, name string) error {
		_, err := client.Call(ctx, c.Apps.RestartApp, &argonv1.RestartAppRequest{Name: name})
		return err
	})
}

func (a *session) appRemoveCommand() *cobra.Command {
	var force bool
	var confirm confirmFlag
	cmd := &cobra.Command{
		Use: "rm NAME...", Short: "Remove programs; their volumes stay",
		Long: `Removes programs. Their volumes stay. If a program has stored keys or queues,
it asks for confirmation. Without a terminal it then needs --yes.`,
		Example: "  argon app rm web\n  argon app rm web --force    # although it runs",
		Args:    takesSome("NAME"), ValidArgsFunction: a.completeEach(appNames),
	}
	cmd.Flags().BoolVar(&force, "force", false, "also when it runs")
	confirm.add(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		return a.forEach(args, "program %s removed", func(name string) error {
			return a.removeApp(ctx, c, name, force, confirm)
		})
	})
	return cmd
}

func (a *session) removeApp(ctx context.Context, c *client.Client, name string, force bool, confirm confirmFlag) error {
	return a.removeConfirmed(ctx, confirm, "app", name, func(accepted []string) error {
		res, err := waiting(ctx, a, "removing program "+name, c.Apps.RemoveApp, &argonv1.RemoveAppRequest{Name: name, Force: force, AcceptedLosses: accepted})
		if kept := res.GetKeptVolumes(); err == nil && len(kept) > 0 {
			fmt.Fprintf(a.err, "kept: volume %s (argon volume rm)\n", strings.Join(kept, ", "))
		}
		return err
	})
}

// awaitApp shows a program once all its copies are as wanted.
func (a *session) awaitApp(ctx context.Context, c *client.Client, name string, wait waitFlags, f format) error {
	return a.awaitRevision(ctx, c, name, 0, wait, f)
}

// awaitRevision is awaitProgram for one that is to become another, if a revision is given.
func (a *session) awaitRevision(ctx context.Context, c *client.Client, name string, revision uint32, wait waitFlags, f format) error {
	v, err := a.followApp(ctx, c, name, revision, wait)
	if err != nil {
		return err
	}
	return printOne(a, f, v, appColumns)
}

// followApp looks until a program is as wanted, or there is no use in waiting.
func (a *session) followApp(ctx context.Context, c *client.Client, name string, revision uint32, wait waitFlags) (*argonv1.AppView, error) {
	p := a.startProgress("program " + name)
	w := &appWait{name: name, revision: revision, flags: wait, begun: time.Now(), changed: time.Now()}
	var v *argonv1.AppView
	err := follow(ctx, c.Apps.WatchApp, &argonv1.WatchAppRequest{Name: name}, func(res *argonv1.WatchAppResponse) (bool, error) {
		v = res.GetApp()
		p.Set(howAppDoes(v))
		return w.judge(v, time.Now())
	})
	p.Stop()
	return v, err
}

// appWait is a command's wait for a program.
type appWait struct {
	name string
	// revision is the one that it is to become; 0: whatever it is.
	revision       uint32
	flags          waitFlags
	begun, changed time.Time
	looks          string
	// failing is since when a copy fails, as far as was seen.
	failing time.Time
}

// judge reports whether the wait is over, and why in vain.
func (w *appWait) judge(v *argonv1.AppView, now time.Time) (bool, error) {
	g := v.GetApp()
	for _, r := range g.GetHistory() {
		if r.GetFailure() != "" && r.GetRevision() == w.revision {
			return false, fmt.Errorf("program %s: it goes back to what it was: %s (see `argon app logs %s`)", w.name, r.GetFailure(), w.name)
		}
	}
	if w.flags.noWait || !g.GetUpdating() && allAsWanted(v) {
		if v.GetFailed() > 0 && g.GetRunEnded() != nil {
			return false, fmt.Errorf("program %s: %d of %d tasks have failed (see `argon app show %s`)", w.name, v.GetFailed(), v.GetDesired(), w.name)
		}
		return true, nil
	}
	if g.GetUpdatePaused() && (w.flags.timeout == 0 || w.fails(v, now)) {
		return false, fmt.Errorf("program %s: %s; it was not rolled back, and continues if the copy becomes healthy (see `argon app logs %[1]s`; to go back, run `argon app rollback %[1]s`)", w.name, g.GetProblem())
	}
	if looks := howAppDoes(v); looks != w.looks {
		w.looks, w.changed = looks, now
	}
	why := g.GetProblem()
	for _, m := range v.GetInstances() {
		if s := m.GetMachine().GetStatus(); why == "" && s.GetReason() != "" && s.GetState() != argonv1.MachineState_MACHINE_STATE_RUNNING {
			why = fmt.Sprintf("copy %d is %s: %s", m.GetMachine().GetInstanceOf().GetNumber(), record.Word(s.GetState()), s.GetReason())
		} else if why == "" && s.GetUnhealthy() {
			why = fmt.Sprintf("copy %d does not answer --health as it should: `argon app logs %s` says how", m.GetMachine().GetInstanceOf().GetNumber(), w.name)
		}
	}
	if !w.fails(v, now) {
		stall := stallTime
		if g.GetUpdating() { // the controller decides when an update has failed
			stall += apps.UpdateDeadline(g.GetSpec())
		}
		switch {
		case w.flags.timeout > 0 && now.Sub(w.begun) >= w.flags.timeout:
			return false, fmt.Errorf("program %s: %d of %d copies run after %v: %s", w.name, v.GetHealthy(), v.GetDesired(), w.flags.timeout, firstOf(why, "see `argon app show "+w.name+"`"))
		case w.flags.timeout == 0 && now.Sub(w.changed) >= stall:
			return false, fmt.Errorf("program %s: %d of %d copies run, and nothing has changed for %v: %s", w.name, v.GetHealthy(), v.GetDesired(), stall, firstOf(why, "see `argon app show "+w.name+"`"))
		}
		return false, nil
	}
	return false, fmt.Errorf("program %s: %s (see `argon app logs %s`)", w.name, why, w.name)
}

// fails reports whether a copy has failed for so long that it will go on so.
func (w *appWait) fails(v *argonv1.AppView, now time.Time) bool {
	for _, m := range v.GetInstances() {
		if m.GetMachine().GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_FAILED && (!v.GetApp().GetUpdating() || v.GetApp().GetUpdatePaused()) {
			if w.failing.IsZero() {
				w.failing = now
			}
			return now.Sub(w.failing) >= failingTime
		}
	}
	return false // one that is tried again is no failure yet, nor forgotten
}

func allAsWanted(v *argonv1.AppView) bool {
	g := v.GetApp()
	if job := g.GetSpec().GetJob(); job != nil && g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return g.GetRunEnded() != nil || job.GetSchedule() != ""
	}
	if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return v.GetHealthy() == v.GetDesired() && len(v.GetInstances()) == int(v.GetDesired())
	}
	for _, m := range v.GetInstances() {
		if m.GetMachine().GetAssignment().GetServerId() != "" {
			return false
		}
	}
	return true
}

func howAppDoes(v *argonv1.AppView) string {
	line := fmt.Sprintf("program %s: %d of %d copies run", v.GetApp().GetMeta().GetName(), v.GetHealthy(), v.GetDesired())
	if v.GetApp().GetSpec().GetJob() != nil {
		line = fmt.Sprintf("program %s: %d of %d tasks are done, %d run, %d have failed", v.GetApp().GetMeta().GetName(), v.GetDone(), v.GetDesired(), v.GetHealthy(), v.GetFailed())
	}
	if v.GetApp().GetUpdating() {
		old := 0
		for _, m := range v.GetInstances() {
			if m.GetMachine().GetInstanceOf().GetRevision() != v.GetApp().GetRevision() {
				old++
			}
		}
		line += fmt.Sprintf(", %d to be replaced", old)
	}
	if p := v.GetApp().GetProblem(); p != "" {
		line += " (" + p + ")"
	}
	return line
}

func appNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := every(client.All(ctx, c.Apps.ListApps, &argonv1.ListAppsRequest{}, (*argonv1.ListAppsResponse).GetApps))
	return collect(list, (*argonv1.AppView).GetApp), err
}

var appColumns = []column[*argonv1.AppView]{
	{"name", func(v *argonv1.AppView) cell { return plain(v.GetApp().GetMeta().GetName()) }},
	{"instances", func(v *argonv1.AppView) cell {
		c := plain(fmt.Sprintf("%d of %d", v.GetHealthy(), v.GetDesired()))
		switch {
		case v.GetApp().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING:
			c.text = record.Word(v.GetApp().GetDesired())
		case v.GetApp().GetSpec().GetJob() != nil:
			c.text = fmt.Sprintf("%d of %d done", v.GetDone(), v.GetDesired())
			if v.GetFailed() > 0 {
				c = cell{fmt.Sprintf("%s, %d failed", c.text, v.GetFailed()), red}
			}
		case v.GetHealthy() == v.GetDesired():
			c.color = green
		default:
			c.color = yellow
		}
		return c
	}},
	{"image", func(v *argonv1.AppView) cell { return plain(v.GetImage()) }},
	{"ports", func(v *argonv1.AppView) cell {
		return plain(formatPorts(v.GetApp().GetSpec().GetTemplate().GetPorts()))
	}},
	{"revision", func(v *argonv1.AppView) cell { return number(v.GetApp().GetRevision()) }},
	{"problem", func(v *argonv1.AppView) cell { return cell{v.GetApp().GetProblem(), yellow} }},
}

// appDetails are shown of a single program only.
var appDetails = []column[*argonv1.AppView]{
	{"command", func(v *argonv1.AppView) cell {
		c := v.GetApp().GetSpec().GetTemplate().GetContainer()
		return plain(strings.Join(append(append([]string{}, c.GetCommand()...), c.GetArguments()...), " "))
	}},
	{"begins next", func(v *argonv1.AppView) cell { return plain(formatTime(v.GetNextRun())) }},
	{"began last", func(v *argonv1.AppView) cell { return plain(formatTime(v.GetApp().GetRunStarted())) }},
	{"ended", func(v *argonv1.AppView) cell { return plain(formatTime(v.GetApp().GetRunEnded())) }},
	{"memory", func(v *argonv1.AppView) cell {
		return plain(formatBytes(v.GetApp().GetSpec().GetTemplate().GetMemoryBytes()))
	}},
	{"writable layer", func(v *argonv1.AppView) cell {
		return plain(formatBytes(cmp.Or(v.GetApp().GetSpec().GetTemplate().GetContainer().GetWritableLayerBytes(), container.DefaultLayerBytes)))
	}},
	{"pids limit", func(v *argonv1.AppView) cell {
		return number(cmp.Or(v.GetApp().GetSpec().GetTemplate().GetContainer().GetPidsLimit(), container.DefaultPidsLimit))
	}},
	{"on update failure", func(v *argonv1.AppView) cell {
		if action := v.GetApp().GetSpec().GetOnUpdateFailure(); action != argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_UNSPECIFIED {
			return plain(record.Word(action))
		}
		return plain("auto")
	}},
	{"update deadline", func(v *argonv1.AppView) cell {
		return plain(formatDuration(apps.UpdateDeadline(v.GetApp().GetSpec())))
	}},
	{"volumes", func(v *argonv1.AppView) cell {
		var list []string
		for _, volume := range v.GetApp().GetSpec().GetVolumes() {
			text := volume.GetName() + " at " + volume.GetPath()
			if volume.GetReadOnly() {
				text += " (read-only)"
			}
			list = append(list, text)
		}
		return plain(strings.Join(list, ", "))
	}},
	{"shares", func(v *argonv1.AppView) cell {
		return plain(v.GetApp().GetSpec().GetTemplate().GetContainer().GetMessagingGroup())
	}},
	{"allows sharing", func(v *argonv1.AppView) cell {
		return plain(strings.Join(v.GetApp().GetSpec().GetAllowMessaging(), ", "))
	}},
	{"secrets", func(v *argonv1.AppView) cell {
		var list []string
		for _, use := range v.GetApp().GetSpec().GetTemplate().GetContainer().GetSecrets() {
			list = append(list, use.GetName()+" in "+firstOf(use.GetVariable(), use.GetPath()))
		}
		return plain(strings.Join(list, ", "))
	}},
	{"labels", func(v *argonv1.AppView) cell { return plain(formatLabels(v.GetApp().GetMeta().GetLabels())) }},
	{"protected", func(v *argonv1.AppView) cell { return protectionCell(v.GetApp().GetMeta()) }},
	{"changed", func(v *argonv1.AppView) cell {
		return plain(formatChange(v.GetApp().GetMeta().GetLastChange()))
	}},
	{"created", func(v *argonv1.AppView) cell { return plain(formatTime(v.GetApp().GetMeta().GetCreated())) }},
	{"id", func(v *argonv1.AppView) cell { return plain(v.GetApp().GetMeta().GetId()) }},
}

// copyState is how a copy does.
func copyState(v *argonv1.MachineView) cell {
	if v.GetMachine().GetStatus().GetUnhealthy() {
		return cell{"unhealthy", red}
	}
	return machineState(v.GetMachine())
}

// copyColumns are of one program's copies.
func (a *session) copyColumns() []column[*argonv1.MachineView] {
	type view = *argonv1.MachineView
	return []column[view]{
		{"instance", func(v view) cell { return number(v.GetMachine().GetInstanceOf().GetNumber()) }},
		{"state", copyState},
		{"server", func(v view) cell { return plain(v.GetServerName()) }},
		{"addresses", func(v view) cell { return plain(strings.Join(addressesOf(v.GetMachine()), ",")) }},
		{"revision", func(v view) cell { return number(v.GetMachine().GetInstanceOf().GetRevision()) }},
		{"for", func(v view) cell { return plain(formatAge(a.now(), v.GetMachine().GetStatus().GetSince())) }},
		{"reason", func(v view) cell { return plain(copyReason(v.GetMachine().GetStatus())) }},
	}
}

// copyReason returns the reason for a copy's state, or else the error of a failed online resize.
func copyReason(s *argonv1.MachineStatus) string {
	for _, d := range s.GetDiskSizes() {
		if d.GetError() != "" {
			return cmp.Or(s.GetReason(), "online resize failed: "+d.GetError())
		}
	}
	return s.GetReason()
}

// revisionColumns show what a program was. images are their names, by their ids.
func revisionColumns(images map[string]string) []column[*argonv1.AppRevision] {
	return []column[*argonv1.AppRevision]{
		{"revision", func(r *argonv1.AppRevision) cell { return number(r.GetRevision()) }},
		{"until", func(r *argonv1.AppRevision) cell { return plain(formatTime(r.GetSince())) }},
		{"command", func(r *argonv1.AppRevision) cell {
			c := r.GetSpec().GetTemplate().GetContainer()
			return plain(strings.Join(append(append([]string{}, c.GetCommand()...), c.GetArguments()...), " "))
		}},
		{"image", func(r *argonv1.AppRevision) cell {
			id := r.GetSpec().GetTemplate().GetContainer().GetImageId()
			return plain(firstOf(images[id], id))
		}},
		{"given up", func(r *argonv1.AppRevision) cell { return cell{r.GetFailure(), yellow} }},
	}
}

// copiesFlag is how many copies there are to be, or "all": one on every server.
type copiesFlag struct {
	text       string
	copies     uint32
	everywhere bool
}

func (c *copiesFlag) String() string { return c.text }
func (c *copiesFlag) Type() string   { return "N|all" }

func (c *copiesFlag) Set(text string) error {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil && text != "all" {
		return fmt.Errorf("%q copies: give a number, or all for one on every server", text)
	}
	*c = copiesFlag{text, uint32(n), text == "all"}
	return nil
}

func (c *copiesFlag) give(s *argonv1.AppSpec) { s.Instances, s.Everywhere = c.copies, c.everywhere }
