package access

import (
	"cmp"
	"context"
	"fmt"
	"time"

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

// NewClientCommand returns the "argon client" command.
func NewClientCommand(sess *session.Session) *cobra.Command {
	return command.Group("client", "Manage client certificates for remote administrators",
		`  argon client create alice ./alice
  argon --certs ./alice status
  argon client ls
  argon client rm alice`,
		clientCreateCommand(sess), clientRenewCommand(sess), clientListCommand(sess), clientRemoveCommand(sess))
}

func clientListCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List unexpired client certificates",
		Example: "  argon client ls",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := query.Collect(client.All(ctx, c.Cluster.ListClients, &argonv1.ListClientsRequest{},
			(*argonv1.ListClientsResponse).GetClients))
		if err != nil {
			return err
		}
		type certificate = *argonv1.ClientCertificate
		return output.PrintList(sess.Out, *f, list, []output.Column[certificate]{
			output.Text("name", certificate.GetClient),
			{Name: "state", Value: clientState},
			{Name: "user", Value: func(c certificate) output.Cell {
				if c.GetMetricsOnly() {
					return output.Plain("(metrics only)")
				}
				return output.Plain(cmp.Or(c.GetUser(), "(cluster admin)"))
			}},
			output.Text("expires", func(c certificate) string { return output.Time(c.GetExpires()) }),
			output.Text("issued by", certificate.GetIssuedBy),
			output.Text("serial", certificate.GetSerial),
		})
	})
	return cmd
}

func clientState(c *argonv1.ClientCertificate) output.Cell {
	if c.GetRevoked() != nil {
		return output.Plain("revoked")
	}
	return output.Cell{Text: "valid", Color: output.Green}
}

func clientRemoveCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:   "rm NAME|SERIAL...",
		Short: "Revoke client certificates",
		Long: `Revokes all certificates of a client, or the certificate with the given serial
number. Every server then rejects them and cancels their active requests.
Revoked certificates stay in the list until they expire. Revocation cannot be
undone: create a new certificate instead.`,
		Example:           "  argon client rm alice\n  argon client rm 1f6e0c5b7a9d42c3b8e1d0a4c7f25e93",
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.ClientNames),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "client %s revoked", func(name string) error {
				_, err := c.Cluster.RevokeClient(ctx, &argonv1.RevokeClientRequest{Client: name})
				return err
			})
		}),
	}
}

func clientRenewCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:   "renew",
		Short: "Renew this client's certificate",
		Long: `Replaces this host's client certificate with a new one for the same key and with
the same validity period. It also fetches the CA certificates that the cluster
currently trusts. Run it when ` + "`argon status`" + ` reports a CA rotation.`,
		Example: "  argon client renew\n  argon --certs ./alice client renew",
		Args:    command.NoArgs,
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			dir, err := sess.CredentialsDir()
			if err != nil {
				return err
			}
			old, err := client.LoadCredentials(dir)
			if err != nil {
				return err
			}
			next, err := c.RenewCredentials(ctx, old)
			if err != nil {
				return err
			}
			if err := next.Replace(dir); err != nil {
				return err
			}
			fmt.Fprintf(sess.Out, "certificate in %s renewed\n", dir)
			return nil
		}),
	}
}

func clientCreateCommand(sess *session.Session) *cobra.Command {
	var ttl time.Duration
	var onlyMetrics bool
	cmd := &cobra.Command{
		Use:   "create NAME DIR",
		Short: "Create a client certificate for a remote administrator",
		Long: `Creates a client certificate and key in the new directory DIR, together with the
list of servers. Anyone who has the directory has the roles of its user: copy
it to ~/.config/argon on the other host, and delete it here. Commands on that
host use the first server that responds and keep the list up to date. Use
--server or $ARGON_SERVER to select other servers.

A --metrics-only certificate is for a monitoring system. It allows only
GET /metrics, on every server.`,
		Example: `  argon client create alice ./alice --ttl 720h
  argon --certs ./alice machine ls
  argon --server 10.0.0.1,10.0.0.2 --certs ./alice machine ls
  argon client create prometheus ./prometheus --metrics-only`,
		Args:              command.Takes("NAME", "DIR"),
		ValidArgsFunction: completion.ThenFiles(sess, nil),
	}
	cmd.Flags().DurationVar(&ttl, "ttl", 365*24*time.Hour, "validity period of the certificate")
	cmd.Flags().BoolVar(&onlyMetrics, "metrics-only", false, "restrict the certificate to reading metrics")
	user := cmd.Flags().String("user", "", "issue the certificate to the user `NAME` (default: you, or \"admin\" on a server)")
	completion.Flag(sess, cmd, "user", completion.Names[*argonv1.User])
	cmd.MarkFlagsMutuallyExclusive("user", "metrics-only")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if _, err := cliflag.WholeSeconds(ttl); err != nil {
			return command.Usagef(cmd, "--ttl %v: %v", ttl, err)
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		request := func(ctx context.Context, name string, ttl time.Duration) (*client.Credentials, error) {
			return c.RequestUserCredentials(ctx, name, *user, ttl)
		}
		if onlyMetrics {
			request = c.RequestMetricsCredentials
		}
		credentials, err := request(ctx, args[0], ttl)
		if err != nil {
			return err
		}
		if err := credentials.Save(args[1]); err != nil {
			return err
		}
		fmt.Fprintf(sess.Out, "certificate of %s written to %s\n", args[0], args[1])
		if *user == "" && !onlyMetrics {
			fmt.Fprintln(sess.Err, "the certificate has the rights of a cluster admin; use --user to issue it to another user")
		}
		return nil
	})
	return cmd
}
