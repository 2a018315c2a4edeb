package events

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// NewLogsCommand returns the "argon logs" command.
func NewLogsCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.ReadLogRequest{}
	var since cliflag.Time
	cmd := &cobra.Command{
		Use:   "logs [SERVER]",
		Short: "Show a server's log",
		Long: `Shows the log of a server's daemon and supervisor, oldest first. The default is
the server that the CLI is connected to. The last 8 to 16 MiB are kept, even
after a daemon crash. For machine and volume events, see "argon events".`,
		Example: `  argon logs
  argon logs s2 -f
  argon logs s2 --since 1h
  argon logs -n 20
  argon logs s2 -o json | jq -r .line`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: completion.Args(sess, completion.ServerNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVarP(&req.Follow, "follow", "f", false, "follow the log output")
	cmd.Flags().Uint32VarP(&req.Lines, "lines", "n", 100, "number of recent lines to show; 0 shows all, which is the default with --since")
	cmd.Flags().Var(&since, "since", "show only lines after `TIME`: a duration such as 1h, or a date with an optional time")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(args) > 0 {
			req.Server = args[0]
		}
		req.Since = since.At(sess.Now())
		if req.Since != nil && !cmd.Flags().Changed("lines") {
			req.Lines = 0 // --since alone limits the output.
		}
		return watch.Resumable[argonv1.ReadLogRequest, argonv1.ReadLogResponse]{
			Open: c.Servers.ReadLog, Req: req,
			Show: func(res *argonv1.ReadLogResponse) (err error) {
				for _, line := range res.GetLines() {
					err = errors.Join(err, printLogLine(sess, *f, line))
				}
				return err
			},
			Advance: func(res *argonv1.ReadLogResponse) bool {
				req.Lines, req.Since, req.Cursor = 0, nil, res.GetCursor()
				return req.GetFollow() && req.GetCursor() != ""
			},
		}.Run(ctx)
	})
	return cmd
}

func printLogLine(sess *session.Session, f output.Format, line string) error {
	if f == output.Table {
		_, err := fmt.Fprintln(sess.Out, line)
		return err
	}
	return PrintStreamed(sess, f, map[string]string{"line": line})
}
