package events

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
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
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// eventFlags holds the filters of "argon events".
type eventFlags struct {
	follow       bool
	limit        uint32
	since, until cliflag.Time
	kind, name   string
	server       string
}

// NewCommand returns the "argon events" command.
func NewCommand(sess *session.Session) *cobra.Command {
	var flags eventFlags
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Show cluster events",
		Long: `Shows cluster events, oldest first. With --follow, it streams new events until
interrupted, and -o json prints one event per line. With --kind audit, it shows
who requested changes, console sessions and exports.`,
		Example: `  argon events
  argon events -f
  argon events --kind machine --name web --since 1h
  argon events --on s1 --since 2026-11-26 --until 2h
  argon events -f -o json | jq -r .reason`,
		Aliases: []string{"event"},
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVarP(&flags.follow, "follow", "f", false, "stream new events")
	cmd.Flags().Uint32VarP(&flags.limit, "limit", "n", 100, "number of most recent events to show")
	cmd.Flags().Var(&flags.since, "since", "show only events after `TIME`: a duration such as 1h, or a date with an optional time")
	cmd.Flags().Var(&flags.until, "until", "show only events before `TIME`")
	cliflag.AddServerFilter(sess, cmd, &flags.server, "show only events reported by or about `SERVER`")
	cmd.Flags().StringVar(&flags.kind, "kind", "", "show only events of this kind: "+strings.Join(eventKinds, ", "))
	cmd.Flags().StringVar(&flags.name, "name", "", "show only events about the object with this name")
	completion.Words(cmd, "kind", eventKinds...)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case flags.kind != "" && !slices.Contains(eventKinds, flags.kind):
			return command.Usagef(cmd, "invalid --kind %q (want one of %s)", flags.kind, strings.Join(eventKinds, ", "))
		case flags.limit == 0 && !flags.follow:
			return command.Usagef(cmd, "--limit 0 shows nothing without --follow")
		}
		return errors.Join(command.Exclusive(cmd, "follow", "since"), command.Exclusive(cmd, "follow", "until"))
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if flags.follow {
			return followEvents(ctx, sess, c, flags, *f)
		}
		req := &argonv1.ListEventsRequest{Limit: flags.limit, Kind: flags.kind, Name: flags.name, Server: flags.server}
		req.Since, req.Until = flags.since.At(sess.Now()), flags.until.At(sess.Now())
		res, err := c.Events.ListEvents(ctx, req)
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, res.GetEvents(), Columns)
	})
	return cmd
}

// eventKinds lists the valid values of --kind.
var eventKinds = []string{"server", "volume", "machine", "image", "app", "instance", "share", "cluster", "catalog", record.AuditKind}

// followEvents prints events until it is interrupted, which is not an error.
func followEvents(ctx context.Context, sess *session.Session, c *client.Client, flags eventFlags, f output.Format) error {
	req := &argonv1.WatchEventsRequest{Backlog: flags.limit, Kind: flags.kind, Name: flags.name, Server: flags.server, Bookmark: true}
	needsHead := f == output.Table
	return watch.Resumable[argonv1.WatchEventsRequest, argonv1.WatchEventsResponse]{
		Open: c.Events.WatchEvents, Req: req,
		Show: func(res *argonv1.WatchEventsResponse) error {
			if res.GetEvent() == nil {
				return nil
			}
			if needsHead {
				needsHead = false
				if err := printEventLine(sess, nil); err != nil {
					return err
				}
			}
			return printEvent(sess, res.GetEvent(), f)
		},
		Advance: func(res *argonv1.WatchEventsResponse) bool {
			req.Backlog, req.Cursor = 0, res.GetCursor()
			return req.GetCursor() != ""
		},
	}.Run(ctx)
}

func printEvent(sess *session.Session, e *argonv1.Event, f output.Format) error {
	if f == output.Table {
		return printEventLine(sess, e)
	}
	data, err := output.ToJSON(e)
	if err != nil {
		return err
	}
	return PrintStreamed(sess, f, data)
}

// PrintStreamed prints one item of a stream, as a YAML document or a line of JSON.
func PrintStreamed(sess *session.Session, f output.Format, data any) error {
	if f == output.YAML {
		fmt.Fprintln(sess.Out, "---")
		return output.WriteData(sess.Out, f, data)
	}
	return json.NewEncoder(sess.Out).Encode(data)
}

// eventWidths holds fixed column widths for streamed output, where later rows are not known in
// advance.
var eventWidths = []int{len(output.TimeLayout), len("severity"), len("machine"), 16, len("replica-out-of-sync")}

// printEventLine prints one row of a streamed event table. If e is nil, it prints the header.
func printEventLine(sess *session.Session, e *argonv1.Event) error {
	line := make([]output.Cell, len(Columns))
	for i, c := range Columns {
		line[i] = output.Cell{Text: strings.ToUpper(c.Name), Color: output.Bold}
		if e != nil {
			line[i] = c.Value(e)
		}
	}
	return output.WriteAligned(output.NewSheet(sess.Out), [][]output.Cell{line}, eventWidths...)
}

var Columns = []output.Column[*argonv1.Event]{
	output.Text("time", func(e *argonv1.Event) string { return output.Time(e.GetTime()) }),
	{Name: "severity", Value: eventSeverity},
	output.Text("kind", (*argonv1.Event).GetKind),
	output.Text("name", func(e *argonv1.Event) string {
		return record.Qualify(e.GetProject(), cmp.Or(e.GetSubjectName(), e.GetSubjectId()))
	}),
	output.Text("reason", (*argonv1.Event).GetReason),
	output.Text("message", (*argonv1.Event).GetMessage),
}

func eventSeverity(e *argonv1.Event) output.Cell {
	c := output.Plain(record.FormatEnum(e.GetSeverity()))
	switch e.GetSeverity() {
	case argonv1.Severity_SEVERITY_WARNING:
		c.Color = output.Yellow
	case argonv1.Severity_SEVERITY_ERROR:
		c.Color = output.Red
	}
	return c
}
