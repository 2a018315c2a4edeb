package cluster

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// haChange describes `argon cluster ha pause` or `argon cluster ha resume`.
type haChange struct {
	verb   string
	paused bool
	// pending says what a server has yet to do, down says what follows if a server is down, and done
	// is the result.
	pending, down, done string
	request             func(context.Context, *client.Client) (*argonv1.HaStatus, error)
}

func haCommand(sess *session.Session) *cobra.Command {
	return command.Group("ha", "Pause or resume high availability", "  argon cluster ha pause\n  argon cluster ha resume",
		haPauseCommand(sess), haResumeCommand(sess))
}

func haPauseCommand(sess *session.Session) *cobra.Command {
	return haChange{
		verb: "pause", paused: true, pending: "suspend fencing",
		down: "fencing is still active on %s, which the cluster cannot reach",
		done: "high availability is paused; end the pause with `argon cluster ha resume`",
		request: func(ctx context.Context, c *client.Client) (*argonv1.HaStatus, error) {
			res, err := c.Cluster.PauseHa(ctx, &argonv1.PauseHaRequest{})
			return res.GetStatus(), err
		},
	}.command(sess, "Suspend fencing and failover for planned network maintenance",
		`Suspends fencing and failover. A server that loses its lease keeps running its
workloads, and they do not start anywhere else. The command needs quorum, and
returns when every live server has suspended fencing.

If a server fails during the pause, its workloads stay down until it returns or
you run "argon server confirm-off".`)
}

func haResumeCommand(sess *session.Session) *cobra.Command {
	return haChange{
		verb: "resume", pending: "restore fencing",
		down: "fencing is still suspended on %s, which the cluster cannot reach: " +
			"workloads there fail over only after `argon server confirm-off`",
		done: "high availability is active",
		request: func(ctx context.Context, c *client.Client) (*argonv1.HaStatus, error) {
			res, err := c.Cluster.ResumeHa(ctx, &argonv1.ResumeHaRequest{})
			return res.GetStatus(), err
		},
	}.command(sess, "Restore fencing and failover after a pause",
		`Restores fencing and failover. The command returns when every live server has
restored fencing. The workloads of a server that was lost during the pause may
still be running, so they fail over only after "argon server confirm-off".`)
}

func (h haChange) command(sess *session.Session, short, long string) *cobra.Command {
	var wait cliflag.Wait
	cmd := &cobra.Command{Use: h.verb, Short: short, Long: long, Example: "  argon cluster ha " + h.verb, Args: command.NoArgs}
	f := cliflag.AddFormat(cmd)
	wait.AddBounded(cmd, time.Minute)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		status, err := h.request(ctx, c)
		if err == nil && !wait.NoWait {
			status, err = h.await(ctx, sess, c, status, wait.Timeout)
		}
		if err != nil {
			return fmt.Errorf("%s high availability: %w", h.verb, err)
		}
		if down := status.GetDownServers(); len(down) > 0 {
			sess.Warn([]string{fmt.Sprintf(h.down, serverList(down))})
		}
		switch {
		case *f != output.Table:
			return output.PrintData(sess.Out, *f, status)
		case len(status.GetPendingServers()) > 0:
			fmt.Fprintln(sess.Out, h.progress(status))
		default:
			fmt.Fprintln(sess.Out, h.done)
		}
		return nil
	})
	return cmd
}

func (h haChange) progress(status *argonv1.HaStatus) string {
	return fmt.Sprintf("waiting for %s to %s", serverList(status.GetPendingServers()), h.pending)
}

func serverList(names []string) string {
	return english.PluralWord(len(names), "server", "") + " " + strings.Join(names, ", ")
}

// await waits until every live server has applied the change.
func (h haChange) await(
	ctx context.Context, sess *session.Session, c *client.Client, status *argonv1.HaStatus, timeout time.Duration,
) (*argonv1.HaStatus, error) {
	p := sess.StartProgress("waiting for the servers")
	defer p.Stop()
	expired := cliflag.Wait{Timeout: timeout}.Expired()
	for {
		if (status.GetPaused() != nil) != h.paused {
			return nil, fmt.Errorf("another client has reversed the request to %s", h.verb)
		}
		if len(status.GetPendingServers()) == 0 {
			return status, nil
		}
		p.Set(fmt.Sprintf("%d remaining: %s", len(status.GetPendingServers()), describe.Names("server", status.GetPendingServers())))
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-expired:
			return nil, fmt.Errorf("still %s after %v; the request remains in effect", h.progress(status), timeout)
		case <-time.After(watch.PollInterval):
		}
		res, err := c.Cluster.GetHa(ctx, &argonv1.GetHaRequest{})
		if err != nil && !watch.IsTransient(err) {
			return nil, err
		}
		if err == nil {
			status = res.GetStatus()
		}
	}
}
