// Package registry implements the "argon registry" commands, which manage a project's logins for
// container registries.
package registry

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/image"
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
	output.Text("registry", func(r *argonv1.Registry) string { return r.GetMeta().GetName() }),
	output.Text("username", func(r *argonv1.Registry) string { return r.GetSpec().GetUsername() }),
	{Name: "tls", Value: func(r *argonv1.Registry) output.Cell {
		switch {
		case r.GetSpec().GetPlainHttp():
			return output.Plain("optional")
		case r.GetSpec().GetCaPem() != "":
			return output.Plain("private CA")
		}
		return output.Plain("system CAs")
	}},
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the project's registries", Example: "  argon registry ls"}
	return crud.Commands[*argonv1.Registry]{Session: sess, Columns: columns}.List(cmd)
}

func logoutCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "logout HOST[:PORT]", Aliases: []string{"rm"}, Short: "Remove the project's login and CA for a registry",
		Example: "  argon registry logout registry.example.com",
		Args:    command.Takes("HOST[:PORT]"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Registry]),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			host, err := image.ParseRegistry(args[0])
			if err != nil {
				return err
			}
			if err := client.Delete[*argonv1.Registry](ctx, c, host); err != nil {
				return err
			}
			fmt.Fprintf(sess.Out, "registry %s removed\n", args[0])
			return nil
		}),
	}
}
