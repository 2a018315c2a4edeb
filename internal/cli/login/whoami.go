package login

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewWhoAmICommand returns the "argon whoami" command.
func NewWhoAmICommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "whoami", Short: "Show your user, roles and project", Example: "  argon whoami", Args: command.NoArgs}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := c.Auth.WhoAmI(ctx, &argonv1.WhoAmIRequest{})
		if err != nil {
			return err
		}
		options, err := c.Auth.GetLoginOptions(ctx, &argonv1.GetLoginOptionsRequest{})
		if err != nil {
			return err
		}
		name, roles := res.GetUser().GetMeta().GetName(), DescribeRoles(res.GetUser().GetStatus().GetRoles())
		if res.GetUser() == nil {
			roles = authz.Describe(&argonv1.RoleBinding{Role: res.GetClusterRole(), Cluster: true})
		}
		if sess.Server == "" {
			name = "(admin socket)"
		}
		field := output.Field[*argonv1.WhoAmIResponse]
		return output.ShowOne(sess.Out, *f, res, []output.Column[*argonv1.WhoAmIResponse]{
			field("user", name), field("roles", roles), field("project", record.ProjectName(sess.Project)),
			field("expires", output.Time(res.GetCredential().GetExpires())),
			field("cluster", options.GetClusterName()), field("ca fingerprint", client.Fingerprint([]byte(options.GetCaCertificatePem()))),
		})
	})
	return cmd
}

// DescribeRoles returns role bindings as a comma-separated list.
func DescribeRoles(roles []*argonv1.RoleBinding) string {
	var words []string
	for _, b := range roles {
		words = append(words, authz.Describe(b))
	}
	return strings.Join(words, ", ")
}

// NewWebCommand returns the "argon web" command.
func NewWebCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "web", Short: "Print a one-time login link for the web console", Args: command.NoArgs,
		Long: `Prints a link that logs one browser in to the web console within ten minutes.
On a server, the link is for the user "admin", a cluster admin that is created
on first use.`,
		Example: "  argon web\n  argon web --user alice",
	}
	f, req := cliflag.AddFormat(cmd), &argonv1.CreateLoginLinkRequest{}
	addUserFlag(sess, cmd, &req.User, "create the link for the user `NAME` (cluster admins only)")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := c.Auth.CreateLoginLink(ctx, req)
		if err != nil {
			return err
		}
		return printSecret(sess, *f, res, res.GetUrl(),
			fmt.Sprintf("this link logs in as %s, once, until %s", res.GetUser(), output.Time(res.GetExpires())))
	})
	return cmd
}

func addUserFlag(sess *session.Session, cmd *cobra.Command, to *string, usage string) {
	cmd.Flags().StringVar(to, "user", "", usage)
	completion.Flag(sess, cmd, "user", completion.Names[*argonv1.User])
}

// printSecret prints a value alone on standard output, so that scripts can capture it.
func printSecret(sess *session.Session, f output.Format, res proto.Message, value, note string) error {
	if f != output.Table {
		return output.PrintData(sess.Out, f, res)
	}
	fmt.Fprintln(sess.Err, note)
	_, err := fmt.Fprintln(sess.Out, value)
	return err
}
