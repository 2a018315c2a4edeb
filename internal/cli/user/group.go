package user

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/login"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

const oidcGroupUsage = "include the members of the identity provider's `GROUP`"

// NewGroupCommand returns the "argon group" command.
func NewGroupCommand(sess *session.Session) *cobra.Command {
	return command.Group("group", "Manage groups of users",
		`  argon group create developers --oidc-group engineering
  argon user set alice --group developers
  argon role grant editor --group developers --project shop`,
		groupCreateCommand(sess), groupListCommand(sess), groupShowCommand(sess), groupSetCommand(sess), groupRemoveCommand(sess))
}

func groupCreateCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "create NAME", Short: "Create a group", Example: "  argon group create developers", Args: command.Takes("NAME")}
	f, spec := cliflag.AddFormat(cmd), &argonv1.GroupSpec{}
	cmd.Flags().StringVar(&spec.Description, "description", "", "describe the group with `TEXT`")
	cmd.Flags().StringArrayVar(&spec.OidcGroups, "oidc-group", nil, oidcGroupUsage+" (repeatable)")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Access.CreateGroup(ctx, &argonv1.CreateGroupRequest{Name: args[0], Spec: spec})
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetGroup(), groupColumns)
	})
	return cmd
}

func groupSetCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a group's description or OIDC mapping", Example: "  argon group set developers --oidc-group contractors",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.GroupNames),
	}
	f, spec, mapped := cliflag.AddFormat(cmd), &argonv1.GroupSpec{}, &cliflag.WordList{}
	cmd.Flags().StringVar(&spec.Description, "description", "", "describe the group with `TEXT`")
	mapped.Add(cmd, "oidc-group", oidcGroupUsage)
	mapped.AddRemoval(cmd, "remove-oidc-group", "stop including the members of the identity provider's `GROUP`")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		old, err := c.Access.GetGroup(ctx, &argonv1.GetGroupRequest{Name: args[0]})
		if err != nil {
			return err
		}
		g := old.GetGroup().GetGroup()
		if spec.OidcGroups, err = mapped.Apply(g.GetSpec().GetOidcGroups()); err != nil {
			return err
		}
		res, err := c.Access.SetGroup(ctx, &argonv1.SetGroupRequest{
			Name: args[0], Spec: spec, Revision: g.GetMeta().GetRevision(), UpdateMask: mask(cmd, "oidc_groups", "description"),
		})
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetGroup(), groupColumns)
	})
	return cmd
}

func groupListCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List groups", Example: "  argon group ls", Args: command.NoArgs}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListGroupsRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := query.Collect(client.All(ctx, c.Access.ListGroups, req, (*argonv1.ListGroupsResponse).GetGroups))
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, list, groupColumns)
	})
	return cmd
}

func groupShowCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show a group", Example: "  argon group show developers",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.GroupNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Access.GetGroup(ctx, &argonv1.GetGroupRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetGroup(), groupColumns)
	})
	return cmd
}

func groupRemoveCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Short: "Remove groups and their roles", Example: "  argon group rm developers",
		Args: command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, completion.GroupNames),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "group %s removed", func(name string) error {
				_, err := c.Access.RemoveGroup(ctx, &argonv1.RemoveGroupRequest{Name: name})
				return err
			})
		}),
	}
}

var groupColumns = []output.Column[*argonv1.GroupView]{
	output.Text("name", func(v *argonv1.GroupView) string { return v.GetGroup().GetMeta().GetName() }),
	output.Text("members", func(v *argonv1.GroupView) string { return strings.Join(v.GetMembers(), ", ") }),
	output.Text("oidc groups", func(v *argonv1.GroupView) string { return strings.Join(v.GetGroup().GetSpec().GetOidcGroups(), ", ") }),
	output.Text("roles", func(v *argonv1.GroupView) string { return login.DescribeRoles(v.GetGroup().GetSpec().GetRoles()) }),
	output.Text("description", func(v *argonv1.GroupView) string { return v.GetGroup().GetSpec().GetDescription() }),
}
