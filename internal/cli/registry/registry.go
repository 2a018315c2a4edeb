// Package registry implements the "argon registry" commands, which manage a project's logins for
// container registries.
package registry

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
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon registry" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("registry", "Manage logins and CAs for container registries",
		`  argon registry login registry.example.com --username ci
  argon registry login registry.example.com --from-docker --ca-file ca.pem
  argon registry ls`,
		loginCommand(sess), listCommand(sess), logoutCommand(sess))
}

var columns = []output.Column[*argonv1.Registry]{
	{Name: "registry", Value: func(r *argonv1.Registry) output.Cell { return output.Plain(r.GetHost()) }},
	{Name: "username", Value: func(r *argonv1.Registry) output.Cell { return output.Plain(r.GetUsername()) }},
	{Name: "tls", Value: func(r *argonv1.Registry) output.Cell {
		switch {
		case r.GetPlainHttp():
			return output.Plain("optional")
		case r.GetCaPem() != "":
			return output.Plain("private CA")
		}
		return output.Plain("system CAs")
	}},
}

func list(ctx context.Context, c *client.Client) ([]*argonv1.Registry, error) {
	return query.Collect(client.All(ctx, c.Images.ListRegistries, &argonv1.ListRegistriesRequest{},
		(*argonv1.ListRegistriesResponse).GetRegistries))
}

func hosts(ctx context.Context, c *client.Client) (names []string, err error) {
	all, err := list(ctx, c)
	for _, r := range all {
		names = append(names, r.GetHost())
	}
	return names, err
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the project's registries", Example: "  argon registry ls", Args: command.NoArgs}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := list(ctx, c)
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, all, columns)
	})
	return cmd
}

func logoutCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "logout HOST[:PORT]", Aliases: []string{"rm"}, Short: "Remove the project's login and CA for a registry",
		Example: "  argon registry logout registry.example.com",
		Args:    command.Takes("HOST[:PORT]"), ValidArgsFunction: completion.Args(sess, hosts),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if _, err := c.Images.RemoveRegistry(ctx, &argonv1.RemoveRegistryRequest{Name: args[0]}); err != nil {
				return err
			}
			fmt.Fprintf(sess.Out, "registry %s removed\n", args[0])
			return nil
		}),
	}
}
