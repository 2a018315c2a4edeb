package access

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/server"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewTokenCommand returns the "argon token" command.
func NewTokenCommand(sess *session.Session) *cobra.Command {
	return command.Group("token", "Manage join tokens",
		`  argon token create --servers 2
  argon token ls
  argon token rm 01J9ZK`,
		tokenCreateCommand(sess), tokenListCommand(sess), tokenRemoveCommand(sess))
}

func tokenCreateCommand(sess *session.Session) *cobra.Command {
	var ttl time.Duration
	req := &argonv1.CreateTokenRequest{}
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Create a join token",
		Long: `Creates a token with which one or more servers can join until it expires. The
token is shown only once, together with a command to run on each new server.
That command downloads Argon from this server, installs it and joins.

A server with the vote role is trusted with the whole cluster. Use
--roles compute,store for servers that only run workloads: the token then
cannot admit a voter.`,
		Example: `  argon token create
  argon token create --servers 2 --ttl 10m
  argon token create --servers 20 --roles compute,store`,
		Args: command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().DurationVar(&ttl, "ttl", time.Hour, "validity period of the token, at most 720h")
	cmd.Flags().Uint32Var(&req.Servers, "servers", 1, "number of servers that can join with the token")
	server.AddRoles(cmd, &req.Roles)
	cmd.Flags().Lookup("roles").Usage = "`ROLES` that a joining server may have: compute, store, vote (default all)"
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.GetServers() == 0 {
			return command.Usagef(cmd, "--servers 0: must be at least 1")
		}
		if req.Ttl, err = cliflag.WholeSeconds(ttl); err != nil {
			return command.Usagef(cmd, "--ttl %v: %v", ttl, err)
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := c.Cluster.CreateToken(ctx, req)
		if err != nil {
			return err
		}
		if *f != output.Table {
			return output.PrintData(sess.Out, *f, res)
		}
		// The token goes to stdout for scripts, and the instructions go to stderr.
		fmt.Fprintln(sess.Out, res.GetToken())
		fmt.Fprintf(sess.Err, "\nto install Argon on a new server and join, run this there as root:\n\n    %s\n\n", res.GetInstallCommand())
		fmt.Fprintf(sess.Err, "if Argon is already installed: `argon join %s TOKEN`\n", res.GetAddress())
		return nil
	})
	return cmd
}

func tokenListCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List join tokens",
		Example: "  argon token ls",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := query.Collect(client.All(ctx, c.Cluster.ListTokens, &argonv1.ListTokensRequest{},
			(*argonv1.ListTokensResponse).GetTokens))
		if err != nil {
			return err
		}
		servers, err := query.ServersByID(ctx, c)
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, list, []output.Column[*argonv1.Token]{
			output.Text("id", (*argonv1.Token).GetId),
			{Name: "state", Value: func(t *argonv1.Token) output.Cell { return tokenState(sess, t, servers) }},
			output.Text("roles", func(t *argonv1.Token) string { return cmp.Or(record.RoleList(t.GetRoles()), "all") }),
			output.Text("expires", func(t *argonv1.Token) string { return output.Time(t.GetExpires()) }),
			output.Text("age", func(t *argonv1.Token) string { return output.Age(sess.Now(), t.GetCreated()) }),
		})
	})
	return cmd
}

func tokenState(sess *session.Session, t *argonv1.Token, servers map[string]string) output.Cell {
	var used []string
	for _, id := range t.GetAdmitted() {
		used = append(used, cmp.Or(servers[id], id))
	}
	by := "used by " + strings.Join(used, ", ")
	switch {
	case t.GetUsedBy() != "":
		return output.Plain(by)
	case t.GetExpires().AsTime().Before(sess.Now()):
		return output.Plain("expired")
	case len(used) > 0:
		return output.Cell{Text: fmt.Sprintf("%d of %d left, %s", int(t.GetServers())-len(used), t.GetServers(), by), Color: output.Green}
	case t.GetServers() > 1:
		return output.Cell{Text: fmt.Sprintf("unused, for %d servers", t.GetServers()), Color: output.Green}
	}
	return output.Cell{Text: "unused", Color: output.Green}
}

func tokenRemoveCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:               "rm ID...",
		Short:             "Remove join tokens so that they can no longer be used",
		Example:           "  argon token rm 01J9ZK",
		Args:              command.TakesSome("ID"),
		ValidArgsFunction: completion.Each(sess, completion.TokenIDs),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "token %s removed", func(id string) error {
				_, err := c.Cluster.DeleteToken(ctx, &argonv1.DeleteTokenRequest{Id: id})
				return err
			})
		}),
	}
}
