package server

import (
	"context"
	"fmt"
	"slices"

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
		Short: "Change a server's labels, addresses or roles",
		Long: `Changes a server's labels, addresses or roles.

--address moves a running server to another address of its host. Its daemon
restarts and its machines keep running. If the server was started with "argon
server --address", or its old address is already gone, restart it with the new
address in that flag instead.

--data-address sends the server's volume traffic over a second network, with
the main address as a fallback. Leases and catalog traffic use that network when
the main one fails.

--roles limits a server to some of: compute (run machines and apps), store
(store volumes and images) and vote (store the catalog). Workloads and data
that belong to other roles move to other servers.

Apps can select servers by label ("argon app run --on-label").`,
		Example: `  argon server set s2 --label disk=fast
  argon server set s2 --address 10.0.1.2
  argon server set s2 --data-address 10.9.0.2
  argon server set big1 --roles compute`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.ServerNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&req.Address, "address", "", "IP address or hostname at which other servers reach the server")
	cmd.Flags().StringVar(&req.DataAddress, "data-address", "",
		"IP address of the server on a second network, for volume data and redundancy, or \"none\" to remove it")
	var roles []argonv1.Role
	AddRoles(cmd, &roles)
	labels.Add(cmd)
	cmd.MarkFlagsMutuallyExclusive("address", "data-address", "label", "roles")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.GetAddress()+req.GetDataAddress() == "" && len(labels) == 0 && len(roles) == 0 {
			return command.Usagef(cmd, "specify --address, --data-address, --label or --roles")
		}
		req.Labels, req.RemoveLabels, err = labels.Read(cmd)
		return err
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(roles) > 0 {
			return setRoles(ctx, sess, c, *f, &argonv1.SetServerRolesRequest{Name: args[0], Roles: roles})
		}
		req.Name = args[0]
		res, err := c.Servers.SetServer(ctx, req)
		if err != nil {
			return err
		}
		if *f != output.Table || len(labels) > 0 {
			return output.PrintOne(sess.Out, *f, res.GetServer(), Columns(sess))
		}
		if req.GetDataAddress() != "" {
			fmt.Fprintf(sess.Out, "server %s is switching to data address %s\n", req.GetName(), req.GetDataAddress())
			return nil
		}
		fmt.Fprintf(sess.Out, "server %s is moving to %s; `argon server ls` will show the new address shortly\n",
			req.GetName(), req.GetAddress())
		return nil
	})
	return cmd
}

// AddRoles adds the --roles flag.
func AddRoles(cmd *cobra.Command, roles *[]argonv1.Role) {
	cliflag.AddEnum(cmd, roles, "roles", "server roles")
	cmd.Flags().Lookup("roles").Usage = "comma-separated `ROLES` of the server: compute, store, vote; " +
		"a joining server gets the roles of its token by default"
}

func setRoles(ctx context.Context, sess *session.Session, c *client.Client, f output.Format, req *argonv1.SetServerRolesRequest) error {
	res, err := c.Servers.SetServerRoles(ctx, req)
	if err != nil {
		return err
	}
	if res.GetServer().GetServer().GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER &&
		!slices.Contains(req.GetRoles(), argonv1.Role_ROLE_VOTE) {
		fmt.Fprintf(sess.Err, "server %s will stop voting; the cluster needs three voters to survive the loss of one: "+
			"check `argon status`\n",
			req.GetName())
	}
	return output.PrintOne(sess.Out, f, res.GetServer(), Columns(sess))
}

func meetCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "meet ADDRESS...",
		Short: "Reconnect to servers whose addresses have changed",
		Long: `Exchanges current addresses between this server and other members of its
cluster. Use it when so many addresses have changed at once that the voters
cannot find each other. Servers authenticate with their certificates and share
the addresses they learn, so it is enough to run this on one server with the
addresses of all others.`,
		Example: "  argon server meet 10.1.0.2 10.1.0.3",
		Args:    command.TakesSome("ADDRESS"),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Servers.DiscoverServers(ctx, &argonv1.DiscoverServersRequest{Addresses: args})
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, res.GetDiscovered(), []output.Column[*argonv1.ServerEndpoint]{
			output.Text("name", (*argonv1.ServerEndpoint).GetName),
			output.Text("address", (*argonv1.ServerEndpoint).GetAddress),
		})
	})
	return cmd
}
