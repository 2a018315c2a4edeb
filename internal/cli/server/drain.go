package server

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// drainWord is the phrase that the user types to confirm a drain.
const drainWord = "drain"

func drainCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.DrainServerRequest{}
	var wait cliflag.Wait
	var sure confirm.Flag
	cmd := &cobra.Command{
		Use:   "drain NAME",
		Short: "Move workloads off a server and stop placing new ones on it",
		Long: `Drains a server: nothing new is placed on it, and its machines are live-migrated
a few at a time. A machine that cannot be live-migrated is shut down and started
on another server. A machine that fits on no other server keeps running. With
--evacuate, volume and image replicas move too. Each is removed once enough
others are in sync, and the last one is never removed. The server stays drained
until it is activated.

When the command succeeds, the server can be powered off: the drain waits until
every volume on it has an in-sync replica elsewhere and quorum no longer depends
on it. If waiting cannot achieve that, the drain is refused.`,
		Example: `  argon server drain s2 --yes             # before maintenance
  argon server drain s2 --evacuate        # before it is removed
  argon server activate s2`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.ServerNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&req.Evacuate, "evacuate", false, "move volume and image replicas off the server as well as machines")
	cmd.Flags().Uint32Var(&req.Parallel, "parallel", 2, "maximum number of concurrent moves, counted separately for machines and replicas")
	cmd.Flags().BoolVar(&req.AllowDowntime, "allow-downtime", false,
		"drain even if powering off the server will lose quorum or make data unavailable")
	wait.AddBounded(cmd, time.Hour)
	sure.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		before, err := c.Servers.GetServer(ctx, &argonv1.GetServerRequest{Name: req.GetName()})
		if err != nil {
			return err
		}
		if what := drainEffects(before.GetServer()); len(what) > 0 {
			if err := confirm.Ask(ctx, sess, sure, what, drainWord); err != nil {
				return fmt.Errorf("drain server %s: %w", req.GetName(), err)
			}
		}
		res, err := c.Servers.DrainServer(ctx, req)
		if err != nil {
			return err
		}
		v, err := waitDrained(ctx, sess, c, res.GetServer(), wait)
		if err != nil {
			return err
		}
		for _, risk := range v.GetShutdownRisks() {
			sess.Warn([]string{fmt.Sprintf("server %s: %s", req.GetName(), risk)})
		}
		return output.PrintOne(sess.Out, *f, v, Columns(sess))
	})
	return cmd
}

// drainEffects describes what a drain does to the workloads on a server.
func drainEffects(v *argonv1.ServerView) (lines []string) {
	name := v.GetServer().GetMeta().GetName()
	if n := int(v.GetMachines()); n > 0 {
		lines = append(lines, fmt.Sprintf("%s on server %s will be live-migrated, "+
			"or shut down and started elsewhere if that is not possible",
			english.Plural(n, "machine", ""), name))
	}
	if n := int(v.GetInstances()); n > 0 {
		lines = append(lines, fmt.Sprintf("%s on server %s will be stopped, and restarted elsewhere if possible",
			english.Plural(n, "app instance", ""), name))
	}
	if n := int(v.GetStandbys()); n > 0 {
		lines = append(lines, fmt.Sprintf("%s with a standby on server %s will be unprotected until another server has one",
			english.Plural(n, "fault-tolerant machine", ""), name))
	}
	return lines
}

// waitDrained waits until the drain is complete, and shows what remains to be moved off the server.
func waitDrained(
	ctx context.Context, sess *session.Session, c *client.Client, v *argonv1.ServerView, wait cliflag.Wait,
) (*argonv1.ServerView, error) {
	name := v.GetServer().GetMeta().GetName()
	p := sess.StartProgress("draining server " + name)
	defer p.Stop()
	expired := wait.Expired()
	for !wait.NoWait && len(v.GetDraining()) > 0 {
		left := v.GetDraining()
		if v.GetServer().GetDrain() == nil {
			return nil, fmt.Errorf("drain server %s: the drain was cancelled because the server was activated", name)
		}
		p.Set(fmt.Sprintf("server %s: %d remaining: %s", name, len(left), left[0]))
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-expired:
			return nil, fmt.Errorf("server %s is not drained after %v: %s", name, wait.Timeout, strings.Join(left, "; "))
		case <-time.After(watch.PollInterval):
		}
		res, err := c.Servers.GetServer(ctx, &argonv1.GetServerRequest{Name: name})
		if err != nil && !watch.IsTransient(err) {
			return nil, err
		}
		if err == nil {
			v = res.GetServer()
		}
	}
	return v, nil
}

func activateCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "activate NAME",
		Short:             "Return a drained server to service",
		Example:           "  argon server activate s2",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.ServerNames),
	}
	return crud.PrintOne(sess, cmd, Columns(sess), func(ctx context.Context, c *client.Client, args []string) (*argonv1.ServerView, error) {
		res, err := c.Servers.ActivateServer(ctx, &argonv1.ActivateServerRequest{Name: args[0]})
		return res.GetServer(), err
	})
}
