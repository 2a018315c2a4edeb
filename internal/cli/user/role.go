package user

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewRoleCommand returns the "argon role" command.
func NewRoleCommand(sess *session.Session) *cobra.Command {
	grant := bindingCommand(sess, "grant", "Grant a role to a user or a group",
		"%s is now %s\n", func(ctx context.Context, c *client.Client, v *argonv1.RoleView) error {
			_, err := c.Access.GrantRole(ctx, &argonv1.GrantRoleRequest{User: v.GetUser(), Group: v.GetGroup(), Binding: v.GetBinding()})
			return err
		})
	revoke := bindingCommand(sess, "revoke", "Revoke a role from a user or a group",
		"%s is no longer bound as %s\n", func(ctx context.Context, c *client.Client, v *argonv1.RoleView) error {
			_, err := c.Access.RevokeRole(ctx, &argonv1.RevokeRoleRequest{User: v.GetUser(), Group: v.GetGroup(), Binding: v.GetBinding()})
			return err
		})
	cmd := command.Group("role", "Grant and revoke roles", grant.Example+"\n  argon role ls", grant, revoke, roleListCommand(sess))
	cmd.Long = `A role applies in one project or in the whole cluster. Each role includes the
roles above it:

  viewer    read configuration, status, events and metrics
  operator  start, stop and migrate workloads; open consoles; read logs
  editor    create, change and remove objects; run commands; export data
  admin     grant roles and read the audit log

Only a cluster admin manages users, projects, quotas and servers.`
	return cmd
}

func bindingCommand(
	sess *session.Session, verb, short, done string, call func(context.Context, *client.Client, *argonv1.RoleView) error,
) *cobra.Command {
	roles := cliflag.Enum[argonv1.AccessRole]{}.Known()
	cmd := &cobra.Command{
		Use: verb + " ROLE", Short: short, Args: command.Takes("ROLE"),
		ValidArgsFunction: cobra.FixedCompletions(roles, cobra.ShellCompDirectiveNoFileComp),
		Example: fmt.Sprintf("  argon role %s editor --user alice --project shop\n"+
			"  argon role %[1]s admin --group operations --cluster", verb),
	}
	v := &argonv1.RoleView{Binding: &argonv1.RoleBinding{}}
	cmd.Flags().StringVar(&v.User, "user", "", "`NAME` of the user")
	cmd.Flags().StringVar(&v.Group, "group", "", "`NAME` of the group")
	cmd.Flags().BoolVar(&v.Binding.Cluster, "cluster", false, "apply to the whole cluster instead of the project that --project names")
	completion.Flag(sess, cmd, "user", completion.Names[*argonv1.User])
	completion.Flag(sess, cmd, "group", completion.Names[*argonv1.Group])
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		var ok bool
		switch v.Binding.Role, ok = record.ParseEnum[argonv1.AccessRole](args[0]); {
		case !ok:
			return command.Usagef(cmd, "invalid role %q (want one of %s)", args[0], strings.Join(roles, ", "))
		case (v.GetUser() == "") == (v.GetGroup() == ""):
			return command.Usagef(cmd, "specify either --user or --group")
		case v.GetBinding().GetCluster() == cmd.Flags().Changed("project"):
			return command.Usagef(cmd, "specify either --project or --cluster")
		case !v.GetBinding().GetCluster():
			v.Binding.Project = sess.Project
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if err := call(ctx, c, v); err != nil {
			return err
		}
		fmt.Fprintf(sess.Out, done, subject(v), authz.Describe(v.GetBinding()))
		return nil
	})
	return cmd
}

func subject(v *argonv1.RoleView) string {
	if v.GetGroup() != "" {
		return "group " + v.GetGroup()
	}
	return "user " + v.GetUser()
}

func roleListCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls", Short: "List role bindings", Example: "  argon role ls\n  argon role ls --project shop",
		Args: command.NoArgs,
	}
	return crud.PrintList(sess, cmd, roleColumns, func(ctx context.Context, c *client.Client, _ []string) ([]*argonv1.RoleView, error) {
		return query.Collect(client.All(ctx, c.Access.ListRoles, &argonv1.ListRolesRequest{}, (*argonv1.ListRolesResponse).GetRoles))
	})
}

var roleColumns = []output.Column[*argonv1.RoleView]{
	output.Text("project", func(v *argonv1.RoleView) string { return cmp.Or(v.GetBinding().GetProject(), "(cluster)") }),
	output.Text("role", func(v *argonv1.RoleView) string { return record.FormatEnum(v.GetBinding().GetRole()) }),
	output.Text("granted to", subject),
}
