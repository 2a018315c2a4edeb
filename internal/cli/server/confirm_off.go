package server

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func confirmOffCommand(sess *session.Session) *cobra.Command {
	var sure confirm.Flag
	cmd := &cobra.Command{
		Use:   "confirm-off NAME",
		Short: "Confirm that a lost server is powered off, to allow failover",
		Long: `Releases the workloads of a lost server, so that they can start on other
servers, be stopped or be removed. A lost server may still be running
workloads if their failover policy is stay, if high availability was paused,
or if all of their in-sync replicas are unreachable.

Power the server off first. If it is only disconnected, a workload can run
twice, and two servers can answer for its IP addresses. The server remains a
member of the cluster and can be powered on again.`,
		Example:           "  argon server confirm-off s2",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.ServerNames),
	}
	f := cliflag.AddFormat(cmd)
	sure.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		name := args[0]
		res, err := c.Servers.ConfirmServerOff(ctx, &argonv1.ConfirmServerOffRequest{Name: name, DryRun: true})
		if err != nil {
			return err
		}
		if len(res.GetReleased()) > 0 {
			risk := fmt.Sprintf("unless server %s is powered off, %s can run twice", name, describe.Names("workload", res.GetReleased()))
			if err := confirm.Ask(ctx, sess, sure, []string{risk}, name); err != nil {
				return fmt.Errorf("release the workloads of server %s: %w", name, err)
			}
		}
		if res, err = c.Servers.ConfirmServerOff(ctx, &argonv1.ConfirmServerOffRequest{Name: name}); err != nil {
			return err
		}
		switch {
		case *f != output.Table:
			return output.PrintData(sess.Out, *f, res)
		case len(res.GetReleased()) == 0:
			fmt.Fprintf(sess.Out, "server %s has no workloads to release\n", name)
		default:
			fmt.Fprintf(sess.Out, "released %s from server %s\n", describe.Names("workload", res.GetReleased()), name)
		}
		return nil
	})
	return cmd
}
