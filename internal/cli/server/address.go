package server

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func setCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.SetServerRequest{}
	var labels cliflag.Labels
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change a server's labels, addresses, or what it is for",
		Long: `Has a running server reached at another address of its host. Its daemon is
started anew; its machines run on. One that was started with "argon server
--address" keeps that: start it with the new one instead. A server whose old
address is gone already is started with --address, too.

With --data-address, what others send to its volumes goes by a link of its own,
and by the ordinary one while that does not answer.

With --roles, a server is only for some of: compute (it runs machines and
programs), store (it keeps volumes and images), vote (it may keep the catalog).
What it has of the rest goes to other servers.

By labels, programs choose their servers ("argon app run --on-label").`,
		Example: `  argon server set s2 --label disk=fast
  argon server set s2 --address 10.0.1.2
  argon server set s2 --data-address 10.9.0.2
  argon server set big1 --roles compute`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.ServerNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&req.Address, "address", "", "IP address or name that other servers reach it at")
	cmd.Flags().StringVar(&req.DataAddress, "data-address", "", "IP address of its link for volume data; none: it has none any more")
	var roles []argonv1.Role
	AddRoles(cmd, &roles)
	labels.Add(cmd)
	cmd.MarkFlagsMutuallyExclusive("address", "data-address", "label", "roles")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.GetAddress()+req.GetDataAddress() == "" && len(labels) == 0 && len(roles) == 0 {
			return command.Usagef(cmd, "give --address, --data-address, --label or --roles")
		}
		req.Labels, req.RemoveLabels, err = labels.Read(cmd)
		return err
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(roles) > 0 {
			return setRoles(ctx, sess, c, *f, &argonv1.SetServerRolesRequest{Name: args[0], Roles: roles})
		}
		req.Name = args[0]
		res, err := client.Call(ctx, c.Servers.SetServer, req)
		if err != nil {
			return err
		}
		if *f != output.Table || len(labels) > 0 {
			return output.PrintOne(sess.Out, *f, res.GetServer(), Columns(sess))
		}
		if req.GetDataAddress() != "" {
			fmt.Fprintf(sess.Out, "server %s has data address %s in a moment\n", req.GetName(), req.GetDataAddress())
			return nil
		}
		fmt.Fprintf(sess.Out, "server %s moves to %s; `argon server ls` shows it there in a moment\n", req.GetName(), req.GetAddress())
		return nil
	})
	return cmd
}

// AddRoles adds the flag for what a server is for.
func AddRoles(cmd *cobra.Command, roles *[]argonv1.Role) {
	cliflag.AddEnum(cmd, roles, "roles", "what it is for")
	cmd.Flags().Lookup("roles").Usage = "what it is for: compute, store, vote; a joining server gets those of its token by default"
}

func setRoles(ctx context.Context, sess *session.Session, c *client.Client, f output.Format, req *argonv1.SetServerRolesRequest) error {
	res, err := client.Call(ctx, c.Servers.SetServerRoles, req)
	if err != nil {
		return err
	}
	return output.PrintOne(sess.Out, f, res.GetServer(), Columns(sess))
}

func meetCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "meet ADDRESS...",
		Short: "Lead this server to others that have new addresses",
		Long: `Tells this server where others of its cluster are now, and them where it is. It
is for when so many have moved at once that those that keep the catalog can't
find each other. They prove by their certificates who they are, and tell each
other of those that they have met: naming all others on one server is enough.`,
		Example: "  argon server meet 10.1.0.2 10.1.0.3",
		Args:    command.TakesSome("ADDRESS"),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Servers.DiscoverServers, &argonv1.DiscoverServersRequest{Addresses: args})
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, res.GetDiscovered(), []output.Column[*argonv1.ServerEndpoint]{
			{Name: "name", Value: func(w *argonv1.ServerEndpoint) output.Cell { return output.Plain(w.GetName()) }},
			{Name: "address", Value: func(w *argonv1.ServerEndpoint) output.Cell { return output.Plain(w.GetAddress()) }},
		})
	})
	return cmd
}
