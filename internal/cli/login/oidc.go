package login

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewOIDCCommand returns the "argon oidc" command.
func NewOIDCCommand(sess *session.Session) *cobra.Command {
	set := oidcSetCommand(sess)
	return command.Group("oidc", "Configure single sign-on with OpenID Connect",
		set.Example, set, oidcShowCommand(sess), oidcRemoveCommand(sess))
}

func oidcSetCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set", Short: "Configure the identity provider", Args: command.NoArgs,
		Long: `Configures the identity provider. Settings that you omit stay unchanged.
Register https://CONSOLE:7440/login/callback as the redirect URI. The provider's
users have no rights until you map a group with "argon group set --oidc-group".`,
		Example: "  argon oidc set --issuer https://id.example.com --client-id argon \\\n      --client-secret-file secret.txt",
	}
	f, flags, change := cliflag.AddFormat(cmd), cmd.Flags(), &argonv1.IdentityProvider{}
	flags.StringVar(&change.Issuer, "issuer", "", "the provider's issuer `URL`")
	flags.StringVar(&change.ClientId, "client-id", "", "the client `ID` that is registered at the provider")
	flags.StringSliceVar(&change.Scopes, "scopes", nil,
		"request these comma-separated `SCOPES` besides openid (default profile, email and, if supported, groups)")
	flags.StringVar(&change.UsernameClaim, "username-claim", "", "name new users after `CLAIM` (default preferred_username, then email)")
	flags.StringVar(&change.GroupsClaim, "groups-claim", "", "read a user's groups from `CLAIM` (default groups)")
	flags.String("client-secret-file", "", "read the client secret from `FILE`; omit it for a public client")
	flags.String("ca-file", "", "verify the provider with the CA certificates in `FILE` instead of the system roots")
	completion.Files(cmd, "client-secret-file", "ca-file")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		old, err := c.Access.GetIdentityProvider(ctx, &argonv1.GetIdentityProviderRequest{})
		if err != nil {
			return err
		}
		req := &argonv1.SetIdentityProviderRequest{Provider: change}
		if err := readFileFlag(cmd, "client-secret-file", &req.ClientSecret); err != nil {
			return err
		}
		if err := readFileFlag(cmd, "ca-file", &change.CaPem); err != nil {
			return err
		}
		old.GetProvider().ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
			if !flags.Changed(strings.NewReplacer("_pem", "-file", "_", "-").Replace(string(field.Name()))) {
				change.ProtoReflect().Set(field, value)
			}
			return true
		})
		res, err := session.CallWithProgress(ctx, sess, "contacting the identity provider", c.Access.SetIdentityProvider, req)
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetProvider(), providerColumns)
	})
	return cmd
}

func readFileFlag(cmd *cobra.Command, flag string, to *string) error {
	path := cmd.Flag(flag).Value.String()
	if path == "" {
		return nil
	}
	data, err := cliflag.ReadSmallFile("--"+flag, path)
	*to = strings.TrimSpace(string(data))
	return err
}

func oidcShowCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "show", Short: "Show the identity provider", Example: "  argon oidc show", Args: command.NoArgs}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := c.Access.GetIdentityProvider(ctx, &argonv1.GetIdentityProviderRequest{})
		if err != nil {
			return err
		}
		if res.GetProvider() == nil {
			return errors.New("the cluster has no identity provider: configure one with `argon oidc set`")
		}
		return output.ShowOne(sess.Out, *f, res.GetProvider(), providerColumns)
	})
	return cmd
}

func oidcRemoveCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rm", Short: "Disable single sign-on and lock out its users", Example: "  argon oidc rm", Args: command.NoArgs,
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			if _, err := c.Access.SetIdentityProvider(ctx, &argonv1.SetIdentityProviderRequest{}); err != nil {
				return err
			}
			fmt.Fprintln(sess.Out, "identity provider removed")
			return nil
		}),
	}
}

var providerColumns = []output.Column[*argonv1.IdentityProvider]{
	output.Text("issuer", (*argonv1.IdentityProvider).GetIssuer),
	output.Text("client id", (*argonv1.IdentityProvider).GetClientId),
	output.Text("username claim", (*argonv1.IdentityProvider).GetUsernameClaim),
	output.Text("groups claim", (*argonv1.IdentityProvider).GetGroupsClaim),
	output.Text("scopes", func(v *argonv1.IdentityProvider) string { return strings.Join(v.GetScopes(), ", ") }),
}
