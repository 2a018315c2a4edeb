package user

import (
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/login"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

const oidcGroupUsage = "include the members of the identity provider's `GROUP`"

// NewGroupCommand returns the "argon group" command.
func NewGroupCommand(sess *session.Session) *cobra.Command {
	groups := crud.Commands[*argonv1.Group]{Session: sess, Columns: groupColumns}
	return command.Group("group", "Manage groups of users",
		`  argon group create developers --oidc-group engineering
  argon user set alice --group developers
  argon role grant editor --group developers --project shop`,
		groupCreateCommand(groups),
		groups.List(&cobra.Command{Short: "List groups", Example: "  argon group ls"}),
		groups.Show(&cobra.Command{Short: "Show a group", Example: "  argon group show developers"}),
		groupSetCommand(groups),
		groups.Remove(&cobra.Command{Short: "Remove groups and their roles", Example: "  argon group rm developers"}),
	)
}

func groupCreateCommand(groups crud.Commands[*argonv1.Group]) *cobra.Command {
	cmd, spec := &cobra.Command{Short: "Create a group", Example: "  argon group create developers"}, &argonv1.GroupSpec{}
	cmd.Flags().StringVar(&spec.Description, "description", "", "describe the group with `TEXT`")
	cmd.Flags().StringArrayVar(&spec.OidcGroups, "oidc-group", nil, oidcGroupUsage+" (repeatable)")
	return groups.Create(cmd, spec)
}

func groupSetCommand(groups crud.Commands[*argonv1.Group]) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Change a group's description or OIDC mapping", Example: "  argon group set developers --oidc-group contractors",
	}
	spec, mapped := &argonv1.GroupSpec{}, &cliflag.WordList{}
	cmd.Flags().StringVar(&spec.Description, "description", "", "describe the group with `TEXT`")
	mapped.Add(cmd, "oidc-group", oidcGroupUsage)
	mapped.AddRemoval(cmd, "remove-oidc-group", "stop including the members of the identity provider's `GROUP`")
	fields := map[string]string{"description": "description", "oidc-group": "oidc_groups", "remove-oidc-group": "oidc_groups"}
	return groups.Set(cmd, spec, fields, func(current *argonv1.Group) (err error) {
		spec.OidcGroups, err = mapped.Apply(current.GetSpec().GetOidcGroups())
		return err
	})
}

var groupColumns = []output.Column[*argonv1.Group]{
	output.Text("name", func(v *argonv1.Group) string { return v.GetMeta().GetName() }),
	output.Text("members", func(v *argonv1.Group) string { return strings.Join(v.GetStatus().GetMembers(), ", ") }),
	output.Text("oidc groups", func(v *argonv1.Group) string { return strings.Join(v.GetSpec().GetOidcGroups(), ", ") }),
	output.Text("roles", func(v *argonv1.Group) string { return login.DescribeRoles(v.GetSpec().GetRoles()) }),
	output.Text("description", func(v *argonv1.Group) string { return v.GetSpec().GetDescription() }),
}
