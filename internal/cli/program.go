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

func (a *app) programCommand() *cobra.Command {
	return group("program", "Software in copies, in containers on all servers",
		`  argon program run web --image nginx:1.27 --copies 3 --publish 80:80
  argon program ls
  argon program logs web -f`,
		a.programRunCommand(), a.programListCommand(), a.programShowCommand(), a.programLogsCommand(), a.programExecCommand(), a.programAttachCommand(),
		a.programScaleCommand(), a.programUpdateCommand(), a.programHistoryCommand(), a.programRollBackCommand(),
		a.programRestartCommand(), a.programStopCommand(), a.programStartCommand(), a.programRemoveCommand())
}

func (a *app) programListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls", Short: "List the programs", Example: "  argon program ls\n  argon program ls --prefix web-", Args: noArgs,
	}
	f := addFormat(cmd)
	req := &argonv1.ListProgramsRequest{}
	addPrefix(cmd, &req.NamePrefix)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := every(client.All(ctx, c.Programs.ListPrograms, req, (*argonv1.ListProgramsResponse).GetPrograms))
		if err != nil {
			return err
		}
		return printList(a, *f, list, programColumns)
	})
	return cmd
}

func (a *app) programShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show one program, and where its copies run", Example: "  argon program show web",
		Args: takes("NAME"), ValidArgsFunction: a.complete(programNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Programs.GetProgram, &argonv1.GetProgramRequest{Name: args[0]})
		if err != nil {
			return err
		}
		if err := showOne(a, *f, res.GetProgram(), programColumns, programDetails); err != nil || *f != formatTable || len(res.GetProgram().GetCopies()) == 0 {
			return err
		}
		fmt.Fprintln(a.out)
		return printList(a, *f, res.GetProgram().GetCopies(), a.copyColumns())
	})
	return cmd
}

func (a *app) programScaleCommand() *cobra.Command {
	var wait waitFlags
	cmd := &cobra.Command{
		Use: "scale NAME COPIES", Short: "Have more or fewer copies of a program",
		Long: `Has so many copies run, or one on every server with "all". If there are too
many, the last ones go.`,
		Example: "  argon program scale web 5\n  argon program scale agent all",
		Args:    takes("NAME", "COPIES"), ValidArgsFunction: a.complete(programNames),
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
		return a.changeProgram(ctx, c, args[0], wait, *f, copies.give)
	})
	return cmd
}

// changeProgram reads a program, changes its spec, and waits until its copies are so.
func (a *app) changeProgram(ctx context.Context, c *client.Client, name string, wait waitFlags, f format, change func(*argonv1.ProgramSpec)) error {
	revision, err := setProgram(ctx, c, &argonv1.SetProgramRequest{Name: name}, func(s *argonv1.ProgramSpec) error {
		change(s)
		return nil
	})
	if err != nil {
		return err
	}
	return a.awaitRevision(ctx, c, name, revision, wait, f)
}

// setProgram reads the program that a request is about and changes its spec. It returns the revision
// that its copies become.
func setProgram(ctx context.Context, c *client.Client, req *argonv1.SetProgramRequest, change func(*argonv1.ProgramSpec) error) (revision uint32, err error) {
	now, err := client.Call(ctx, c.Programs.GetProgram, &argonv1.GetProgramRequest{Name: req.GetName()})
	if err != nil {
		return 0, err
	}
	g := now.GetProgram().GetProgram()
	if err := change(g.GetSpec()); err != nil {
		return 0, err
	}
	req.Spec, req.Revision = g.GetSpec(), g.GetMeta().GetRevision()
	set, err := client.Call(ctx, c.Programs.SetProgram, req)
	return set.GetProgram().GetProgram().GetRevision(), err
}

func (a *app) programHistoryCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "history NAME", Short: "Show what a program was", Example: "  argon program history web",
		Args: takes("NAME"), ValidArgsFunction: a.complete(programNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Programs.GetProgram, &argonv1.GetProgramRequest{Name: args[0]})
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
		return printList(a, *f, res.GetProgram().GetProgram().GetHistory(), revisionColumns(names))
	})
	return cmd
}

func (a *app) programRollBackCommand() *cobra.Command {
	req := &argonv1.RollBackProgramRequest{}
	var wait waitFlags
	cmd := &cobra.Command{
		Use: "rollback NAME", Short: "Make a program what it was before",
		Long:    "Replaces its copies, one after the other, by what they were. Their number stays.",
		Example: "  argon program rollback web\n  argon program rollback web --to 3    # as 'argon program history' says",
		Args:    takes("NAME"), ValidArgsFunction: a.complete(programNames),
	}
	f := addFormat(cmd)
	wait.add(cmd)
	cmd.Flags().Uint32Var(&req.To, "to", 0, "the `REVISION` to go back to (default: the latest that did not fail)")
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		if _, err := client.Call(ctx, c.Programs.RollBackProgram, req); err != nil {
			return err
		}
		return a.awaitProgram(ctx, c, args[0], wait, *f)
	})
	return cmd
}

// programVerb is a command that wants something else of a program, and waits until it is so.
func (a *app) programVerb(verb, short, long string, call func(ctx context.Context, c *client.Client, name string) error) *cobra.Command {
	var wait waitFlags
	cmd := &cobra.Command{
		Use: verb + " NAME", Short: short, Long: long, Example: "  argon program " + verb + " web",
		Args: takes("NAME"), ValidArgsFunction: a.complete(programNames),
	}
	f := addFormat(cmd)
	wait.add(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := call(ctx, c, args[0]); err != nil {
			return err
		}
		return a.awaitProgram(ctx, c, args[0], wait, *f)
	})
	return cmd
}

func (a *app) programStartCommand() *cobra.Command {
	return a.programVerb("start", "Start a program that was stopped", "", func(ctx context.Context, c *client.Client, name string) error {
		_, err := client.Call(ctx, c.Programs.StartProgram, &argonv1.StartProgramRequest{Name: name})
		return err
	})
}

func (a *app) programStopCommand() *cobra.Command {
	return a.programVerb("stop", "Stop all copies of a program", "Asks all copies to end, and ends them after their stop timeout.", func(ctx context.Context, c *client.Client, name string) error {
		_, err := client.Call(ctx, c.Programs.StopProgram, &argonv1.StopProgramRequest{Name: name})
		return err
	})
}

func (a *app) programRestartCommand() *cobra.Command {
	return a.programVerb("restart", "Stop and start a program's copies, one after the other", "", func(ctx context.Context, c *client.Client, name string) error {
		_, err := client.Call(ctx, c.Programs.RestartProgram, &argonv1.RestartProgramRequest{Name: name})
		return err
	})
}

func (a *app) programRemoveCommand() *cobra.Command {
	var force bool
	var confirm confirmFlag
	cmd := &cobra.Command{
		Use: "rm NAME...", Short: "Remove programs; their volumes stay",
		Long: `Removes programs. Their volumes stay. If a program has stored keys or queues,
it asks for confirmation. Without a terminal it then needs --yes.`,
		Example: "  argon program rm web\n  argon program rm web --force    # although it runs",
		Args:    takesSome("NAME"), ValidArgsFunction: a.completeEach(programNames),
	}
	cmd.Flags().BoolVar(&force, "force", false, "also when it runs")
	confirm.add(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		return a.forEach(args, "program %s removed", func(name string) error {
			return a.removeProgram(ctx, c, name, force, confirm)
		})
	})
	return cmd
}

func (a *app) removeProgram(ctx context.Context, c *client.Client, name string, force bool, confirm confirmFlag) error {
	return a.removeConfirmed(ctx, confirm, "program", name, func(accepted []string) error {
		res, err := waiting(ctx, a, "removing program "+name, c.Programs.RemoveProgram, &argonv1.RemoveProgramRequest{Name: name, Force: force, AcceptedLosses: accepted})
		if kept := res.GetKeptVolumes(); err == nil && len(kept) > 0 {
			fmt.Fprintf(a.err, "kept: volume %s (argon volume rm)\n", strings.Join(kept, ", "))
		}
		return err
	})
}

// awaitProgram shows a program once all its copies are as wanted.
func (a *app) awaitProgram(ctx context.Context, c *client.Client, name string, wait waitFlags, f format) error {
	return a.awaitRevision(ctx, c, name, 0, wait, f)
}

// awaitRevision is awaitProgram for one that is to become another, if a revision is given.
func (a *app) awaitRevision(ctx context.Context, c *client.Client, name string, revision uint32, wait waitFlags, f format) error {
	v, err := a.followProgram(ctx, c, name, revision, wait)
	if err != nil {
		return err
	}
	return printOne(a, f, v, programColumns)
}

// followProgram looks until a program is as wanted, or there is no use in waiting.
func (a *app) followProgram(ctx context.Context, c *client.Client, name string, revision uint32, wait waitFlags) (*argonv1.ProgramView, error) {
	p := a.startProgress("program " + name)
	w := &programWait{name: name, revision: revision, flags: wait, begun: time.Now(), changed: time.Now()}
	var v *argonv1.ProgramView
	err := follow(ctx, c.Programs.WatchProgram, &argonv1.WatchProgramRequest{Name: name}, func(res *argonv1.WatchProgramResponse) (bool, error) {
		v = res.GetProgram()
		p.Set(howProgramDoes(v))
		return w.judge(v, time.Now())
	})
	p.Stop()
	return v, err
}

// programWait is a command's wait for a program.
type programWait struct {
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
func (w *programWait) judge(v *argonv1.ProgramView, now time.Time) (bool, error) {
	g := v.GetProgram()
	for _, r := range g.GetHistory() {
		if r.GetFailure() != "" && r.GetRevision() == w.revision {
			return false, fmt.Errorf("program %s: it goes back to what it was: %s (see `argon program logs %s`)", w.name, r.GetFailure(), w.name)
		}
	}
	if w.flags.noWait || !g.GetUpdating() && allAsWanted(v) {
		if v.GetFailed() > 0 && g.GetRunEnded() != nil {
			return false, fmt.Errorf("program %s: %d of %d tasks have failed (see `argon program show %s`)", w.name, v.GetFailed(), v.GetWanted(), w.name)
		}
		return true, nil
	}
	if g.GetUpdatePaused() && (w.flags.timeout == 0 || w.fails(v, now)) {
		return false, fmt.Errorf("program %s: %s; it was not rolled back, and continues if the copy becomes healthy (see `argon program logs %[1]s`; to go back, run `argon program rollback %[1]s`)", w.name, g.GetProblem())
	}
	if looks := howProgramDoes(v); looks != w.looks {
		w.looks, w.changed = looks, now
	}
	why := g.GetProblem()
	for _, m := range v.GetCopies() {
		if s := m.GetMachine().GetStatus(); why == "" && s.GetReason() != "" && s.GetState() != argonv1.MachineState_MACHINE_STATE_RUNNING {
			why = fmt.Sprintf("copy %d is %s: %s", m.GetMachine().GetCopyOf().GetNumber(), record.Word(s.GetState()), s.GetReason())
		} else if why == "" && s.GetUnwell() {
			why = fmt.Sprintf("copy %d does not answer --health as it should: `argon program logs %s` says how", m.GetMachine().GetCopyOf().GetNumber(), w.name)
		}
	}
	if !w.fails(v, now) {
		stall := stallTime
		if g.GetUpdating() { // the controller decides when an update has failed
			stall += apps.UpdateDeadline(g.GetSpec())
		}
		switch {
		case w.flags.timeout > 0 && now.Sub(w.begun) >= w.flags.timeout:
			return false, fmt.Errorf("program %s: %d of %d copies run after %v: %s", w.name, v.GetWell(), v.GetWanted(), w.flags.timeout, firstOf(why, "see `argon program show "+w.name+"`"))
		case w.flags.timeout == 0 && now.Sub(w.changed) >= stall:
			return false, fmt.Errorf("program %s: %d of %d copies run, and nothing has changed for %v: %s", w.name, v.GetWell(), v.GetWanted(), stall, firstOf(why, "see `argon program show "+w.name+"`"))
		}
		return false, nil
	}
	return false, fmt.Errorf("program %s: %s (see `argon program logs %s`)", w.name, why, w.name)
}

// fails reports whether a copy has failed for so long that it will go on so.
func (w *programWait) fails(v *argonv1.ProgramView, now time.Time) bool {
	for _, m := range v.GetCopies() {
		if m.GetMachine().GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_FAILED && (!v.GetProgram().GetUpdating() || v.GetProgram().GetUpdatePaused()) {
			if w.failing.IsZero() {
				w.failing = now
			}
			return now.Sub(w.failing) >= failingTime
		}
	}
	return false // one that is tried again is no failure yet, nor forgotten
}

func allAsWanted(v *argonv1.ProgramView) bool {
	g := v.GetProgram()
	if job := g.GetSpec().GetJob(); job != nil && g.GetWanted() == argonv1.Wanted_WANTED_RUNNING {
		return g.GetRunEnded() != nil || job.GetAt() != ""
	}
	if g.GetWanted() == argonv1.Wanted_WANTED_RUNNING {
		return v.GetWell() == v.GetWanted() && len(v.GetCopies()) == int(v.GetWanted())
	}
	for _, m := range v.GetCopies() {
		if m.GetMachine().GetAssignment().GetServerId() != "" {
			return false
		}
	}
	return true
}

func howProgramDoes(v *argonv1.ProgramView) string {
	line := fmt.Sprintf("program %s: %d of %d copies run", v.GetProgram().GetMeta().GetName(), v.GetWell(), v.GetWanted())
	if v.GetProgram().GetSpec().GetJob() != nil {
		line = fmt.Sprintf("program %s: %d of %d tasks are done, %d run, %d have failed", v.GetProgram().GetMeta().GetName(), v.GetDone(), v.GetWanted(), v.GetWell(), v.GetFailed())
	}
	if v.GetProgram().GetUpdating() {
		old := 0
		for _, m := range v.GetCopies() {
			if m.GetMachine().GetCopyOf().GetRevision() != v.GetProgram().GetRevision() {
				old++
			}
		}
		line += fmt.Sprintf(", %d to be replaced", old)
	}
	if p := v.GetProgram().GetProblem(); p != "" {
		line += " (" + p + ")"
	}
	return line
}

func programNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := every(client.All(ctx, c.Programs.ListPrograms, &argonv1.ListProgramsRequest{}, (*argonv1.ListProgramsResponse).GetPrograms))
	return collect(list, (*argonv1.ProgramView).GetProgram), err
}

var programColumns = []column[*argonv1.ProgramView]{
	{"name", func(v *argonv1.ProgramView) cell { return plain(v.GetProgram().GetMeta().GetName()) }},
	{"copies", func(v *argonv1.ProgramView) cell {
		c := plain(fmt.Sprintf("%d of %d", v.GetWell(), v.GetWanted()))
		switch {
		case v.GetProgram().GetWanted() != argonv1.Wanted_WANTED_RUNNING:
			c.text = record.Word(v.GetProgram().GetWanted())
		case v.GetProgram().GetSpec().GetJob() != nil:
			c.text = fmt.Sprintf("%d of %d done", v.GetDone(), v.GetWanted())
			if v.GetFailed() > 0 {
				c = cell{fmt.Sprintf("%s, %d failed", c.text, v.GetFailed()), red}
			}
		case v.GetWell() == v.GetWanted():
			c.color = green
		default:
			c.color = yellow
		}
		return c
	}},
	{"image", func(v *argonv1.ProgramView) cell { return plain(v.GetImage()) }},
	{"ports", func(v *argonv1.ProgramView) cell {
		return plain(formatPorts(v.GetProgram().GetSpec().GetCopy().GetPorts()))
	}},
	{"revision", func(v *argonv1.ProgramView) cell { return number(v.GetProgram().GetRevision()) }},
	{"problem", func(v *argonv1.ProgramView) cell { return cell{v.GetProgram().GetProblem(), yellow} }},
}

// programDetails are shown of a single program only.
var programDetails = []column[*argonv1.ProgramView]{
	{"command", func(v *argonv1.ProgramView) cell {
		c := v.GetProgram().GetSpec().GetCopy().GetContainer()
		return plain(strings.Join(append(append([]string{}, c.GetCommand()...), c.GetArguments()...), " "))
	}},
	{"begins next", func(v *argonv1.ProgramView) cell { return plain(formatTime(v.GetNextRun())) }},
	{"began last", func(v *argonv1.ProgramView) cell { return plain(formatTime(v.GetProgram().GetRunBegan())) }},
	{"ended", func(v *argonv1.ProgramView) cell { return plain(formatTime(v.GetProgram().GetRunEnded())) }},
	{"memory", func(v *argonv1.ProgramView) cell {
		return plain(formatBytes(v.GetProgram().GetSpec().GetCopy().GetMemoryBytes()))
	}},
	{"writable layer", func(v *argonv1.ProgramView) cell {
		return plain(formatBytes(cmp.Or(v.GetProgram().GetSpec().GetCopy().GetContainer().GetWritableLayerBytes(), container.DefaultLayerBytes)))
	}},
	{"pids limit", func(v *argonv1.ProgramView) cell {
		return number(cmp.Or(v.GetProgram().GetSpec().GetCopy().GetContainer().GetPidsLimit(), container.DefaultPidsLimit))
	}},
	{"on update failure", func(v *argonv1.ProgramView) cell {
		if action := v.GetProgram().GetSpec().GetOnUpdateFailure(); action != argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_UNSPECIFIED {
			return plain(record.Word(action))
		}
		return plain("auto")
	}},
	{"update deadline", func(v *argonv1.ProgramView) cell {
		return plain(formatDuration(apps.UpdateDeadline(v.GetProgram().GetSpec())))
	}},
	{"volumes", func(v *argonv1.ProgramView) cell {
		var list []string
		for _, volume := range v.GetProgram().GetSpec().GetVolumes() {
			text := volume.GetName() + " at " + volume.GetPath()
			if volume.GetReadOnly() {
				text += " (read-only)"
			}
			list = append(list, text)
		}
		return plain(strings.Join(list, ", "))
	}},
	{"shares", func(v *argonv1.ProgramView) cell {
		return plain(v.GetProgram().GetSpec().GetCopy().GetContainer().GetShare())
	}},
	{"allows sharing", func(v *argonv1.ProgramView) cell {
		return plain(strings.Join(v.GetProgram().GetSpec().GetAllowShare(), ", "))
	}},
	{"secrets", func(v *argonv1.ProgramView) cell {
		var list []string
		for _, use := range v.GetProgram().GetSpec().GetCopy().GetContainer().GetSecrets() {
			list = append(list, use.GetName()+" in "+firstOf(use.GetVariable(), use.GetPath()))
		}
		return plain(strings.Join(list, ", "))
	}},
	{"labels", func(v *argonv1.ProgramView) cell { return plain(formatLabels(v.GetProgram().GetMeta().GetLabels())) }},
	{"protected", func(v *argonv1.ProgramView) cell { return protectionCell(v.GetProgram().GetMeta()) }},
	{"changed", func(v *argonv1.ProgramView) cell {
		return plain(formatChange(v.GetProgram().GetMeta().GetLastChange()))
	}},
	{"created", func(v *argonv1.ProgramView) cell { return plain(formatTime(v.GetProgram().GetMeta().GetCreated())) }},
	{"id", func(v *argonv1.ProgramView) cell { return plain(v.GetProgram().GetMeta().GetId()) }},
}

// copyState is how a copy does.
func copyState(v *argonv1.MachineView) cell {
	if v.GetMachine().GetStatus().GetUnwell() {
		return cell{"unwell", red}
	}
	return machineState(v.GetMachine())
}

// copyColumns are of one program's copies.
func (a *app) copyColumns() []column[*argonv1.MachineView] {
	type view = *argonv1.MachineView
	return []column[view]{
		{"copy", func(v view) cell { return number(v.GetMachine().GetCopyOf().GetNumber()) }},
		{"state", copyState},
		{"server", func(v view) cell { return plain(v.GetServerName()) }},
		{"addresses", func(v view) cell { return plain(strings.Join(addressesOf(v.GetMachine()), ",")) }},
		{"revision", func(v view) cell { return number(v.GetMachine().GetCopyOf().GetRevision()) }},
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
func revisionColumns(images map[string]string) []column[*argonv1.ProgramRevision] {
	return []column[*argonv1.ProgramRevision]{
		{"revision", func(r *argonv1.ProgramRevision) cell { return number(r.GetRevision()) }},
		{"until", func(r *argonv1.ProgramRevision) cell { return plain(formatTime(r.GetSince())) }},
		{"command", func(r *argonv1.ProgramRevision) cell {
			c := r.GetSpec().GetCopy().GetContainer()
			return plain(strings.Join(append(append([]string{}, c.GetCommand()...), c.GetArguments()...), " "))
		}},
		{"image", func(r *argonv1.ProgramRevision) cell {
			id := r.GetSpec().GetCopy().GetContainer().GetImageId()
			return plain(firstOf(images[id], id))
		}},
		{"given up", func(r *argonv1.ProgramRevision) cell { return cell{r.GetFailure(), yellow} }},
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

func (c *copiesFlag) give(s *argonv1.ProgramSpec) { s.Copies, s.Everywhere = c.copies, c.everywhere }
