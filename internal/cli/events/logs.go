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
		Short: "Show what a server logs",
		Long: `Shows what the daemon and the guard of a server log, the oldest first: of the
server that is asked, or of another one. Kept are the last 8 to 16 MiB, whatever
ended the daemon. What happened to machines and volumes is in "argon events".`,
		Example: `  argon logs
  argon logs s2 -f
  argon logs s2 --since 1h
  argon logs -n 20
  argon logs s2 -o json | jq -r .line`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: completion.Args(sess, completion.ServerNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVarP(&req.Follow, "follow", "f", false, "go on with new lines")
	cmd.Flags().Uint32VarP(&req.Lines, "lines", "n", 100, "show the last so many; 0: all, as with --since")
	cmd.Flags().Var(&since, "since", "only what was logged after this `TIME`: how long ago, such as 1h, or a date with or without a time")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(args) > 0 {
			req.Server = args[0]
		}
		req.Since = since.At(sess.Now())
		if req.Since != nil && !cmd.Flags().Changed("lines") {
			req.Lines = 0 // the time says how much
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
