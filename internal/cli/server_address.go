package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

func (a *session) serverSetCommand() *cobra.Command {
	req := &argonv1.SetServerRequest{}
	var labels labelFlags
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
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(serverNames),
	}
	f := addFormat(cmd)
	cmd.Flags().StringVar(&req.Address, "address", "", "IP address or name that other servers reach it at")
	cmd.Flags().StringVar(&req.DataAddress, "data-address", "", "IP address of its link for volume data; none: it has none any more")
	var roles []argonv1.Role
	addRoles(cmd, &roles)
	labels.add(cmd)
	cmd.MarkFlagsMutuallyExclusive("address", "data-address", "label", "roles")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.GetAddress()+req.GetDataAddress() == "" && len(labels) == 0 && len(roles) == 0 {
			return usage(cmd, "give --address, --data-address, --label or --roles")
		}
		req.Labels, req.RemoveLabels, err = labels.read(cmd)
		return err
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(roles) > 0 {
			return a.setRoles(ctx, c, *f, &argonv1.SetServerRolesRequest{Name: args[0], Roles: roles})
		}
		req.Name = args[0]
		res, err := client.Call(ctx, c.Servers.SetServer, req)
		if err != nil {
			return err
		}
		if *f != formatTable || len(labels) > 0 {
			return printOne(a, *f, res.GetServer(), a.serverColumns())
		}
		if req.GetDataAddress() != "" {
			fmt.Fprintf(a.out, "server %s has data address %s in a moment\n", req.GetName(), req.GetDataAddress())
			return nil
		}
		fmt.Fprintf(a.out, "server %s moves to %s; `argon server ls` shows it there in a moment\n", req.GetName(), req.GetAddress())
		return nil
	})
	return cmd
}

// addRoles adds the flag for what a server is for.
func addRoles(cmd *cobra.Command, roles *[]argonv1.Role) {
	addWords(cmd, roles, "roles", "what it is for")
	cmd.Flags().Lookup("roles").Usage = "what it is for: compute, store, vote; a joining server gets those of its token by default"
}

func (a *session) setRoles(ctx context.Context, c *client.Client, f format, req *argonv1.SetServerRolesRequest) error {
	res, err := client.Call(ctx, c.Servers.SetServerRoles, req)
	if err != nil {
		return err
	}
	return printOne(a, f, res.GetServer(), a.serverColumns())
}

func (a *session) serverMeetCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "meet ADDRESS...",
		Short: "Lead this server to others that have new addresses",
		Long: `Tells this server where others of its cluster are now, and them where it is. It
is for when so many have moved at once that those that keep the catalog can't
find each other. They prove by their certificates who they are, and tell each
other of those that they have met: naming all others on one server is enough.`,
		Example: "  argon server meet 10.1.0.2 10.1.0.3",
		Args:    takesSome("ADDRESS"),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Servers.DiscoverServers, &argonv1.DiscoverServersRequest{Addresses: args})
		if err != nil {
			return err
		}
		return printList(a, *f, res.GetDiscovered(), []column[*argonv1.ServerEndpoint]{
			{"name", func(w *argonv1.ServerEndpoint) cell { return plain(w.GetName()) }},
			{"address", func(w *argonv1.ServerEndpoint) cell { return plain(w.GetAddress()) }},
		})
	})
	return cmd
}
