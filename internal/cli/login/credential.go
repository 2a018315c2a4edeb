package login

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// credentials builds the commands that sessions and API tokens share.
type credentials struct {
	sess *session.Session
	kind argonv1.CredentialType
	noun string
}

// NewTokenCommand returns the "argon api-token" command.
func NewTokenCommand(sess *session.Session) *cobra.Command {
	tokens := credentials{sess, argonv1.CredentialType_CREDENTIAL_TYPE_API_TOKEN, "API token"}
	return command.Group("api-token", "Manage API tokens for scripts",
		"  argon api-token create --user ci --ttl 720h\n  argon api-token ls",
		tokenCreateCommand(sess), tokens.listCommand(), tokens.removeCommand())
}

// NewSessionCommand returns the "argon session" command.
func NewSessionCommand(sess *session.Session) *cobra.Command {
	sessions := credentials{sess, argonv1.CredentialType_CREDENTIAL_TYPE_SESSION, "session"}
	return command.Group("session", "Manage login sessions", "  argon session ls", sessions.listCommand(), sessions.removeCommand())
}

func tokenCreateCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create", Short: "Create an API token", Args: command.NoArgs,
		Long: `Creates a token that has the roles of its user, and prints it once. Use it with
"argon login --token-stdin", in $ARGON_TOKEN, or as an HTTP bearer token.`,
		Example: "  argon api-token create --description laptop\n  argon api-token create --user ci --ttl 2160h",
	}
	f, req := cliflag.AddFormat(cmd), &argonv1.CreateApiTokenRequest{}
	addUserFlag(sess, cmd, &req.User, "create the token for the user `NAME` (cluster admins only)")
	cmd.Flags().StringVar(&req.Description, "description", "", "describe the token's purpose with `TEXT`")
	ttl := cmd.Flags().Duration("ttl", 30*24*time.Hour, "validity period of the token, at most one year")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if *ttl <= 0 {
			return command.Usagef(cmd, "--ttl must be positive: every API token expires")
		}
		req.Ttl = durationpb.New(*ttl)
		res, err := c.Auth.CreateApiToken(ctx, req)
		if err != nil {
			return err
		}
		token := res.GetCredential()
		return printSecret(sess, *f, res, res.GetToken(),
			fmt.Sprintf("API token %s of %s is valid until %s and is shown only once",
				token.GetMeta().GetName(), token.GetUser(), output.Time(token.GetExpires())))
	})
	return cmd
}

func (k credentials) list(ctx context.Context, c *client.Client, user string) ([]*argonv1.Credential, error) {
	return query.Collect(client.All(ctx, c.Auth.ListCredentials,
		&argonv1.ListCredentialsRequest{Type: k.kind, User: user}, (*argonv1.ListCredentialsResponse).GetCredentials))
}

func (k credentials) listCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls", Short: "List " + k.noun + "s", Example: "  argon " + record.FormatEnum(k.kind) + " ls",
		Args: command.NoArgs,
	}
	user := ""
	addUserFlag(k.sess, cmd, &user, "list only the "+k.noun+"s of the user `NAME`")
	return crud.PrintList(k.sess, cmd, credentialColumns,
		func(ctx context.Context, c *client.Client, _ []string) ([]*argonv1.Credential, error) {
			return k.list(ctx, c, user)
		})
}

func (k credentials) removeCommand() *cobra.Command {
	ids := func(ctx context.Context, c *client.Client) ([]string, error) {
		list, err := k.list(ctx, c, "")
		return completion.RecordNames(list, func(c *argonv1.Credential) *argonv1.Credential { return c }), err
	}
	return &cobra.Command{
		Use: "rm ID...", Short: "Revoke " + k.noun + "s and end their open streams",
		Example: "  argon " + record.FormatEnum(k.kind) + " rm 01kdj3v9q8x5m2n7c4t6w0r1ab",
		Args:    command.TakesSome("ID"), ValidArgsFunction: completion.Each(k.sess, ids),
		RunE: k.sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return k.sess.ForEach(args, k.noun+" %s revoked", func(id string) error {
				_, err := c.Auth.RemoveCredential(ctx, &argonv1.RemoveCredentialRequest{Name: id})
				return err
			})
		}),
	}
}

var credentialColumns = []output.Column[*argonv1.Credential]{
	output.Text("id", func(v *argonv1.Credential) string { return v.GetMeta().GetName() }),
	output.Text("user", (*argonv1.Credential).GetUser),
	output.Text("created", func(v *argonv1.Credential) string { return output.Time(v.GetMeta().GetCreated()) }),
	output.Text("expires", func(v *argonv1.Credential) string { return output.Time(v.GetExpires()) }),
	output.Text("from", (*argonv1.Credential).GetSourceAddress),
	output.Text("description", (*argonv1.Credential).GetDescription),
}
