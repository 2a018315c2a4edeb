// Package user implements the "argon user", "argon group" and "argon role" commands.
package user

import (
	"context"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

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

// NewCommand returns the "argon user" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("user", "Manage users",
		`  argon user create alice
  argon role grant editor --user alice --project shop
  argon user ls`,
		createCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), removeCommand(sess),
		passwordCommand(sess), totpCommand(sess))
}

func createCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a user", Args: command.Takes("NAME"),
		Long: `Creates a user and prompts for a password. The user has no rights until you
grant a role, directly or to one of the user's groups.`,
		Example: "  argon user create alice --group developers\n  argon user create ci --no-password",
	}
	f, passwords, spec := cliflag.AddFormat(cmd), login.AddPasswordFlag(sess, cmd), &argonv1.UserSpec{}
	noPassword := cmd.Flags().Bool("no-password", false, "create a user who logs in only with API tokens, certificates or login links")
	cmd.Flags().StringVar(&spec.DisplayName, "display-name", "", "the user's full `NAME`")
	cmd.Flags().StringArrayVar(&spec.Groups, "group", nil, "add the user to `GROUP` (repeatable)")
	cmd.MarkFlagsMutuallyExclusive("no-password", "password-stdin")
	completion.Flag(sess, cmd, "group", completion.Names[*argonv1.Group])
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		req := &argonv1.CreateUserRequest{Name: args[0], Spec: spec}
		if !*noPassword {
			if req.Password, err = passwords.ReadNew(ctx); err != nil {
				return err
			}
		}
		res, err := c.Access.CreateUser(ctx, req)
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetUser(), columns)
	})
	return cmd
}

func setCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a user's groups, or disable the user",
		Example: "  argon user set alice --group operators\n  argon user set alice --disabled\n  argon user set alice --disabled=false",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.UserNames),
	}
	f, spec, groups := cliflag.AddFormat(cmd), &argonv1.UserSpec{}, &cliflag.WordList{}
	cmd.Flags().StringVar(&spec.DisplayName, "display-name", "", "the user's full `NAME`")
	cmd.Flags().BoolVar(&spec.Disabled, "disabled", false, "end the user's sessions, and refuse the user's logins, tokens and certificates")
	groups.Add(cmd, "group", "add the user to `GROUP`")
	groups.AddRemoval(cmd, "remove-group", "remove the user from `GROUP`")
	completion.Flag(sess, cmd, "group", completion.Names[*argonv1.Group])
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		old, err := c.Access.GetUser(ctx, &argonv1.GetUserRequest{Name: args[0]})
		if err != nil {
			return err
		}
		u := old.GetUser().GetUser()
		if spec.Groups, err = groups.Apply(u.GetSpec().GetGroups()); err != nil {
			return err
		}
		res, err := c.Access.SetUser(ctx, &argonv1.SetUserRequest{
			Name: args[0], Spec: spec, Revision: u.GetMeta().GetRevision(), UpdateMask: mask(cmd, "groups", "display-name", "disabled"),
		})
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetUser(), columns)
	})
	return cmd
}

// mask selects the field of a list, and the fields of the flags that were given.
func mask(cmd *cobra.Command, list string, flags ...string) *fieldmaskpb.FieldMask {
	m := &fieldmaskpb.FieldMask{Paths: []string{list}}
	for _, flag := range flags {
		if cmd.Flags().Changed(flag) {
			m.Paths = append(m.Paths, strings.ReplaceAll(flag, "-", "_"))
		}
	}
	return m
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List users", Example: "  argon user ls", Args: command.NoArgs}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListUsersRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := query.Collect(client.All(ctx, c.Access.ListUsers, req, (*argonv1.ListUsersResponse).GetUsers))
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, list, columns)
	})
	return cmd
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show a user", Example: "  argon user show alice",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.UserNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Access.GetUser(ctx, &argonv1.GetUserRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetUser(), columns, details)
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Short: "Remove users and revoke their credentials", Example: "  argon user rm alice",
		Args: command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, completion.UserNames),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "user %s removed", func(name string) error {
				_, err := c.Access.RemoveUser(ctx, &argonv1.RemoveUserRequest{Name: name})
				return err
			})
		}),
	}
}

var columns = []output.Column[*argonv1.UserView]{
	output.Text("name", func(v *argonv1.UserView) string { return v.GetUser().GetMeta().GetName() }),
	output.Text("login", loginMethod),
	output.Text("groups", func(v *argonv1.UserView) string { return strings.Join(v.GetGroups(), ", ") }),
	output.Text("roles", func(v *argonv1.UserView) string { return login.DescribeRoles(v.GetRoles()) }),
}

var details = []output.Column[*argonv1.UserView]{
	output.Text("display name", func(v *argonv1.UserView) string { return v.GetUser().GetSpec().GetDisplayName() }),
	output.Text("oidc subject", func(v *argonv1.UserView) string { return v.GetUser().GetOidc().GetSubject() }),
	output.Text("oidc groups", func(v *argonv1.UserView) string { return strings.Join(v.GetUser().GetOidc().GetGroups(), ", ") }),
	output.Text("created", func(v *argonv1.UserView) string { return output.Time(v.GetUser().GetMeta().GetCreated()) }),
}

func loginMethod(v *argonv1.UserView) string {
	switch u := v.GetUser(); {
	case u.GetSpec().GetDisabled():
		return "disabled"
	case u.GetOidc() != nil:
		return "OIDC"
	case !v.GetHasPassword():
		return "no password"
	case u.GetTotpEnabled():
		return "password and TOTP"
	}
	return "password"
}
