package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func (a *session) tokenCommand() *cobra.Command {
	return group("token", "Allow servers to join",
		`  argon token create --servers 2
  argon token ls
  argon token rm 01J9ZK`,
		a.tokenCreateCommand(), a.tokenListCommand(), a.tokenRemoveCommand())
}

func (a *session) tokenCreateCommand() *cobra.Command {
	var ttl time.Duration
	req := &argonv1.CreateTokenRequest{}
	cmd := &cobra.Command{
		Use:   "create",
		Short: "Make a token that lets servers join",
		Long: `Makes a token that lets one server join, or several, until it expires. It is
shown only now, with a line to run on each new server: it fetches Argon from
this one, installs it and joins.

A server with the vote role is trusted with the whole cluster. Use
--roles compute,store for servers that only run workloads: the token then
cannot admit a voter.`,
		Example: `  argon token create
  argon token create --servers 2 --ttl 10m
  argon token create --servers 20 --roles compute,store`,
		Args: noArgs,
	}
	f := addFormat(cmd)
	cmd.Flags().DurationVar(&ttl, "ttl", time.Hour, "how long it can be used; at most 720h")
	cmd.Flags().Uint32Var(&req.Servers, "servers", 1, "how many it lets join")
	addRoles(cmd, &req.Roles)
	cmd.Flags().Lookup("roles").Usage = "`ROLES` that a joining server may have: compute, store, vote (default all)"
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.GetServers() == 0 {
			return usage(cmd, "--servers 0: give at least 1")
		}
		if req.Ttl, err = wholeSeconds(ttl); err != nil {
			return usage(cmd, "--ttl %v: %v", ttl, err)
		}
		return nil
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := client.Call(ctx, c.Cluster.CreateToken, req)
		if err != nil {
			return err
		}
		if *f != formatTable {
			return printData(a, *f, res)
		}
		// Scripts read the token, people the rest.
		fmt.Fprintln(a.out, res.GetToken())
		fmt.Fprintf(a.err, "\nto have a new server install Argon and join, run there as root:\n\n    %s\n\n", res.GetInstallCommand())
		fmt.Fprintf(a.err, "where Argon is installed: `argon join %s TOKEN`\n", res.GetAddress())
		return nil
	})
	return cmd
}

func (a *session) tokenListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the tokens",
		Example: "  argon token ls",
		Args:    noArgs,
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := every(client.All(ctx, c.Cluster.ListTokens, &argonv1.ListTokensRequest{}, (*argonv1.ListTokensResponse).GetTokens))
		if err != nil {
			return err
		}
		servers, err := serversByID(ctx, c)
		if err != nil {
			return err
		}
		return printList(a, *f, list, []column[*argonv1.Token]{
			{"id", func(t *argonv1.Token) cell { return plain(t.GetId()) }},
			{"state", func(t *argonv1.Token) cell { return a.tokenState(t, servers) }},
			{"roles", func(t *argonv1.Token) cell { return plain(firstOf(record.RoleList(t.GetRoles()), "all")) }},
			{"expires", func(t *argonv1.Token) cell { return plain(formatTime(t.GetExpires())) }},
			{"age", func(t *argonv1.Token) cell { return plain(formatAge(a.now(), t.GetCreated())) }},
		})
	})
	return cmd
}

func (a *session) tokenState(t *argonv1.Token, servers map[string]string) cell {
	var used []string
	for _, id := range t.GetAdmitted() {
		used = append(used, firstOf(servers[id], id))
	}
	if len(used) == 0 && t.GetUsedBy() != "" { // of before tokens for several
		used = []string{firstOf(servers[t.GetUsedBy()], t.GetUsedBy())}
	}
	by := "used by " + strings.Join(used, ", ")
	switch {
	case t.GetUsedBy() != "":
		return plain(by)
	case t.GetExpires().AsTime().Before(a.now()):
		return plain("expired")
	case len(used) > 0:
		return cell{fmt.Sprintf("%d of %d left, %s", int(t.GetServers())-len(used), t.GetServers(), by), green}
	case t.GetServers() > 1:
		return cell{fmt.Sprintf("fresh, for %d servers", t.GetServers()), green}
	}
	return cell{"fresh", green}
}

func (a *session) tokenRemoveCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "rm ID...",
		Short:             "Remove tokens, so that they can't be used any more",
		Example:           "  argon token rm 01J9ZK",
		Args:              takesSome("ID"),
		ValidArgsFunction: a.completeEach(tokenIDs),
		RunE: a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
			return a.forEach(args, "token %s removed", func(id string) error {
				_, err := client.Call(ctx, c.Cluster.DeleteToken, &argonv1.DeleteTokenRequest{Id: id})
				return err
			})
		}),
	}
}

// forEach does the same to each name, and says so, also to those behind one that fails. It
// returns the last error, and has told of the others.
func (a *session) forEach(names []string, done string, do func(name string) error) (last error) {
	for _, name := range names {
		err := do(name)
		switch {
		case errors.Is(err, context.Canceled):
			return err
		case err == nil:
			fmt.Fprintf(a.out, done+"\n", name)
			continue
		case last != nil:
			a.complain(last)
		}
		last = err
	}
	return last
}

// wholeSeconds turns a flag into what the API takes.
func wholeSeconds(d time.Duration) (*durationpb.Duration, error) {
	if d < time.Second || d%time.Second != 0 {
		return nil, fmt.Errorf("not a whole number of seconds, at least 1s")
	}
	return durationpb.New(d), nil
}
