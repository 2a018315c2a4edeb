package app

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// lifecycleFlags holds the flags for the health check, the update order, dependencies and backup hooks.
type lifecycleFlags struct {
	probe, updateOrder                            string
	interval, timeout, startPeriod, startInterval time.Duration
	retries                                       uint32
	restart                                       bool
	dependsOn                                     []string
	hooks                                         hookFlags
}

const probeSyntax = "http:PORT/PATH, tcp:PORT, run:SHELL_COMMAND, exec:COMMAND, image or none"

func (l *lifecycleFlags) add(sess *session.Session, cmd *cobra.Command) {
	l.hooks.add(cmd)
	f := cmd.Flags()
	f.StringVar(&l.probe, "health", "", "health check `PROBE` for each instance: "+probeSyntax+" (default: the image's HEALTHCHECK)")
	f.DurationVar(&l.interval, "health-interval", 0, "time between health probes (default: the image's, or 5s)")
	f.DurationVar(&l.timeout, "health-timeout", 0, "time limit of one health probe (default: the image's, or the interval but at least 5s)")
	f.Uint32Var(&l.retries, "health-retries", 0,
		"mark an instance as unhealthy after `N` consecutive failed probes (default: the image's, or 3)")
	f.DurationVar(&l.startPeriod, "health-start-period", 0,
		"time after an instance's start in which failed health probes are ignored (default: the image's, or 10s)")
	f.DurationVar(&l.startInterval, "health-start-interval", 0,
		"time between health probes during the start period (default: the image's, or 200ms growing to 5s)")
	f.BoolVar(&l.restart, "health-restart", true, "restart an instance that turns from healthy to unhealthy")
	f.StringVar(&l.updateOrder, "update-order", "",
		"`ORDER` of a rolling update: start-first, stop-first or auto "+
			"(default: auto, which starts first if the app is stateless and there is capacity)")
	f.StringArrayVar(&l.dependsOn, "depends-on", nil,
		"delay the start until another app is ready, as `APP[:CONDITION][,optional]`; "+
			"CONDITION is started (the default), healthy or completed (repeatable)")
	completion.Words(cmd, "update-order", "auto", "start-first", "stop-first")
	completion.Flag(sess, cmd, "depends-on", completion.Names[*argonv1.App])
}

// read applies the given flags to a spec that has a container.
func (l *lifecycleFlags) read(given func(string) bool, s *argonv1.AppSpec) (err error) {
	if given("update-order") {
		s.UpdateOrder, err = cliflag.ParseEnum[argonv1.UpdateOrder](strings.TrimSuffix(l.updateOrder, "auto"),
			"start-first, stop-first or auto")
		if err != nil {
			return fmt.Errorf("--update-order %s: %w", l.updateOrder, err)
		}
	}
	dependencies := make([]*argonv1.AppDependency, len(l.dependsOn))
	for i, text := range l.dependsOn {
		if dependencies[i], err = parseDependency(text); err != nil {
			return err
		}
	}
	s.DependsOn = cliflag.AddEntries(s.GetDependsOn(), dependencies, (*argonv1.AppDependency).GetApp)
	l.hooks.read(given, s)
	return l.readHealth(given, s.GetTemplate().GetContainer())
}

// readHealth changes the given parts of a health check and keeps the others.
func (l *lifecycleFlags) readHealth(given func(string) bool, c *argonv1.Container) error {
	h := cmp.Or(c.GetHealth(), &argonv1.HealthCheck{})
	if given("health") {
		probe, err := parseProbe(l.probe)
		if err != nil {
			return err
		}
		if !appplan.HasProbe(probe) {
			h = probe // "image" and "none" also reset the options.
		}
		h.HttpPath, h.Port, h.Command, h.Disabled = probe.GetHttpPath(), probe.GetPort(), probe.GetCommand(), probe.GetDisabled()
	}
	for flag, set := range map[string]func(){
		"health-interval":       func() { h.Interval = durationpb.New(l.interval) },
		"health-timeout":        func() { h.Timeout = durationpb.New(l.timeout) },
		"health-start-period":   func() { h.StartPeriod = durationpb.New(l.startPeriod) },
		"health-start-interval": func() { h.StartInterval = durationpb.New(l.startInterval) },
		"health-retries":        func() { h.Retries = l.retries },
		"health-restart":        func() { h.NoRestart = !l.restart },
	} {
		if given(flag) {
			set()
		}
	}
	if c.Health = h; proto.Size(h) == 0 {
		c.Health = nil
	}
	return nil
}

// parseProbe parses the value of --health. The command of an exec probe is a JSON array, or words
// that are separated by spaces.
func parseProbe(text string) (*argonv1.HealthCheck, error) {
	h := &argonv1.HealthCheck{}
	kind, rest, _ := strings.Cut(text, ":")
	portText, path, _ := strings.Cut(rest, "/")
	port, err := strconv.ParseUint(portText, 10, 16)
	switch validPort := err == nil && port > 0; {
	case text == "" || text == "image" || text == "none":
		return &argonv1.HealthCheck{Disabled: text == "none"}, nil
	case kind == "run" && rest != "":
		h.Command = shellCommand(rest)
	case kind == "exec" && strings.HasPrefix(rest, "["):
		if err := json.Unmarshal([]byte(rest), &h.Command); err != nil {
			return nil, fmt.Errorf("invalid --health %q (want a JSON array of strings): %w", text, err)
		}
	case kind == "exec":
		h.Command = strings.Fields(rest)
	case kind == "http" && validPort:
		h.Port, h.HttpPath = uint32(port), "/"+path
	case kind == "tcp" && validPort && path == "":
		h.Port = uint32(port)
	}
	if !appplan.HasProbe(h) {
		return nil, fmt.Errorf("invalid --health %q (want %s)", text, probeSyntax)
	}
	return h, nil
}

func parseDependency(text string) (*argonv1.AppDependency, error) {
	rest, optional := strings.CutSuffix(text, ",optional")
	name, word, _ := strings.Cut(rest, ":")
	condition, ok := record.ParseEnum[argonv1.DependencyCondition](word)
	if !ok || name == "" || strings.Contains(name, ",") {
		return nil, fmt.Errorf("invalid --depends-on %q (want APP[:started|:healthy|:completed][,optional])", text)
	}
	return &argonv1.AppDependency{App: name, Condition: condition, Optional: optional}, nil
}

// healthCell shows an app's probe and the options that the app sets.
func healthCell(v *argonv1.App) output.Cell {
	h := v.GetSpec().GetTemplate().GetContainer().GetHealth()
	var text string
	switch {
	case v.GetStatus().GetUsesImageHealthCheck():
		text = "the image's HEALTHCHECK"
	case !appplan.HasProbe(h):
		return output.Plain("none")
	case h.GetHttpPath() != "":
		text = fmt.Sprintf("http:%d%s", h.GetPort(), h.GetHttpPath())
	case h.GetPort() != 0:
		text = fmt.Sprintf("tcp:%d", h.GetPort())
	default:
		text = "exec:" + strings.Join(h.GetCommand(), " ")
	}
	add := func(name string, d *durationpb.Duration) {
		if d.AsDuration() != 0 {
			text += fmt.Sprintf(", %s %v", name, d.AsDuration())
		}
	}
	add("interval", h.GetInterval())
	add("timeout", h.GetTimeout())
	add("start period", h.GetStartPeriod())
	add("start interval", h.GetStartInterval())
	if h.GetRetries() != 0 {
		text += fmt.Sprintf(", retries %d", h.GetRetries())
	}
	if h.GetNoRestart() {
		text += ", no restart"
	}
	return output.Plain(text)
}

func formatSchedule(v *argonv1.App) string {
	job := v.GetSpec().GetJob()
	if job.GetSchedule() == "" {
		return ""
	}
	return fmt.Sprintf("%s (%s)", job.GetSchedule(), cmp.Or(job.GetTimeZone(), "UTC"))
}

func updateOrderCell(v *argonv1.App) output.Cell {
	switch s := v.GetSpec(); {
	case s.GetJob() != nil || s.GetUpdateOrder() != argonv1.UpdateOrder_UPDATE_ORDER_UNSPECIFIED:
		return output.Plain(record.FormatEnum(s.GetUpdateOrder()))
	case appplan.StartsFirst(s):
		return output.Plain("auto (start-first if there is capacity)")
	}
	return output.Plain("auto (stop-first)")
}

func dependenciesCell(v *argonv1.App) output.Cell {
	var list []string
	for _, d := range v.GetSpec().GetDependsOn() {
		text := d.GetApp() + ":" + cmp.Or(record.FormatEnum(d.GetCondition()), "started")
		if d.GetOptional() {
			text += " (optional)"
		}
		list = append(list, text)
	}
	return output.Plain(strings.Join(list, ", "))
}

// instanceNote describes an instance's part in an update, or else its last failure.
func instanceNote(m *argonv1.Machine) string {
	switch failure := m.GetStatus().GetLastFailure(); {
	case m.GetStatus().GetAwaitsImage():
		return "fetching and unpacking the new image"
	case m.GetStatus().GetInstanceOf().GetWithdrawn() != nil && client.IsRunning(m):
		return "draining connections"
	case failure != "":
		return "last restart: " + failure
	case m.GetStatus().GetUnhealthy():
		return "has not passed its health check yet"
	}
	return ""
}
