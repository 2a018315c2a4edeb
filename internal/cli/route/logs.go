package route

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func logsCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.ReadRouteLogRequest{}
	cmd := &cobra.Command{
		Use: "logs NAME", Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[route]),
		Short:   "Show a route's most recent requests",
		Example: "  argon route logs photos.example.com -n 20",
	}
	format := cliflag.AddFormat(cmd)
	cmd.Flags().Uint32VarP(&req.Lines, "lines", "n", 100, "show the last `N` requests, at most 1000")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		res, err := c.Networks.ReadRouteLog(ctx, req)
		if err != nil {
			return err
		}
		if missing := res.GetUnreachableServers(); len(missing) > 0 {
			sess.Warn([]string{"the requests to these servers are missing: " + strings.Join(missing, ", ")})
		}
		return output.PrintList(sess.Out, *format, res.GetRequests(), logColumns)
	})
	return cmd
}

type request = *argonv1.RouteRequest

var logColumns = []output.Column[request]{
	output.Text("time", func(r request) string { return r.GetTime().AsTime().Local().Format(time.DateTime) }),
	output.Text("server", request.GetServer),
	output.Text("client", request.GetClient),
	output.Text("status", func(r request) string { return strconv.Itoa(int(r.GetStatus())) }),
	output.Text("bytes", func(r request) string { return strconv.FormatUint(r.GetResponseBytes(), 10) }),
	output.Text("duration", func(r request) string { return r.GetDuration().AsDuration().Round(time.Millisecond).String() }),
	output.Text("request", func(r request) string { return r.GetMethod() + " " + r.GetPath() }),
	output.Text("error", request.GetError),
}
