// Package user implements the "argon user", "argon group" and "argon role" commands.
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
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/login"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

type (
	commands = crud.Commands[*argonv1.User]
	column   = output.Column[*argonv1.User]
)

// NewCommand returns the "argon user" command.
func NewCommand(sess *session.Session) *cobra.Command {
	users := commands{Session: sess, Columns: columns, Details: func(*argonv1.User) []column { return details }}
	return command.Group("user", "Manage users",
		`  argon user create alice
  argon role grant editor --user alice --project shop
  argon user ls`,
		createCommand(users),
		users.List(&cobra.Command{Short: "List users", Example: "  argon user ls"}),
		users.Show(&cobra.Command{Short: "Show a user", Example: "  argon user show alice"}),
		setCommand(users),
		users.Remove(&cobra.Command{Short: "Remove users and revoke their credentials", Example: "  argon user rm alice"}),
		passwordCommand(sess), totpCommand(sess))
}

func createCommand(k commands) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Create a user",
		Long: `Creates a user and prompts for a password. The user has no rights until you
grant a role, directly or to one of the user's groups.`,
		Example: "  argon user create alice --group developers\n  argon user create ci --no-password",
	}
	passwords, spec := login.AddPasswordFlag(k.Session, cmd), &argonv1.UserSpec{}
	noPassword := cmd.Flags().Bool("no-password", false, "create a user who logs in only with API tokens, certificates or login links")
	cmd.Flags().StringVar(&spec.DisplayName, "display-name", "", "the user's full `NAME`")
	cmd.Flags().StringArrayVar(&spec.Groups, "group", nil, "add the user to `GROUP` (repeatable)")
	cmd.MarkFlagsMutuallyExclusive("no-password", "password-stdin")
	completion.Flag(k.Session, cmd, "group", completion.Names[*argonv1.Group])
	k.BeforeCreate = func(ctx context.Context, _ *client.Client, _ output.Format) (err error) {
		if !*noPassword {
			spec.Password, err = passwords.ReadNew(ctx)
		}
		return err
	}
	return k.Create(cmd, spec)
}

func setCommand(k commands) *cobra.Command {
	cmd := &cobra.Command{
		Short:   "Change a user's groups, or disable the user",
		Example: "  argon user set alice --group operators\n  argon user set alice --disabled\n  argon user set alice --disabled=false",
	}
	spec, groups := &argonv1.UserSpec{}, &cliflag.WordList{}
	cmd.Flags().StringVar(&spec.DisplayName, "display-name", "", "the user's full `NAME`")
	cmd.Flags().BoolVar(&spec.Disabled, "disabled", false, "end the user's sessions, and refuse the user's logins, tokens and certificates")
	groups.Add(cmd, "group", "add the user to `GROUP`")
	groups.AddRemoval(cmd, "remove-group", "remove the user from `GROUP`")
	completion.Flag(k.Session, cmd, "group", completion.Names[*argonv1.Group])
	fields := map[string]string{"display-name": "display_name", "disabled": "disabled", "group": "groups", "remove-group": "groups"}
	return k.Set(cmd, spec, fields, func(current *argonv1.User) (err error) {
		spec.Groups, err = groups.Apply(current.GetSpec().GetGroups())
		return err
	})
}

var columns = []column{
	output.Text("name", func(v *argonv1.User) string { return v.GetMeta().GetName() }),
	output.Text("login", loginMethod),
	output.Text("groups", func(v *argonv1.User) string { return strings.Join(v.GetStatus().GetGroups(), ", ") }),
	output.Text("roles", func(v *argonv1.User) string { return login.DescribeRoles(v.GetStatus().GetRoles()) }),
}

var details = []column{
	output.Text("display name", func(v *argonv1.User) string { return v.GetSpec().GetDisplayName() }),
	output.Text("oidc subject", func(v *argonv1.User) string { return v.GetStatus().GetOidc().GetSubject() }),
	output.Text("oidc groups", func(v *argonv1.User) string { return strings.Join(v.GetStatus().GetOidc().GetGroups(), ", ") }),
	output.Text("created", func(v *argonv1.User) string { return output.Time(v.GetMeta().GetCreated()) }),
}

func loginMethod(v *argonv1.User) string {
	switch u := v.GetStatus(); {
	case v.GetSpec().GetDisabled():
		return "disabled"
	case u.GetOidc() != nil:
		return "OIDC"
	case !u.GetHasPassword():
		return "no password"
	case u.GetTotpEnabled():
		return "password and TOTP"
	}
	return "password"
}
