package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

func (a *session) clientCommand() *cobra.Command {
	return group("client", "Remote administrators",
		`  argon client create alice ./alice
  argon --certs ./alice status
  argon client ls
  argon client rm alice`,
		a.clientCreateCommand(), a.clientRenewCommand(), a.clientListCommand(), a.clientRemoveCommand())
}

func (a *session) clientListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the client certificates that have not expired",
		Example: "  argon client ls",
		Args:    noArgs,
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := every(client.All(ctx, c.Cluster.ListClients, &argonv1.ListClientsRequest{}, (*argonv1.ListClientsResponse).GetClients))
		if err != nil {
			return err
		}
		type certificate = *argonv1.ClientCertificate
		return printList(a, *f, list, []column[certificate]{
			{"name", func(c certificate) cell { return plain(c.GetClient()) }},
			{"state", clientState},
			{"good for", func(c certificate) cell {
				if c.GetMetricsOnly() {
					return plain("metrics")
				}
				return plain("all")
			}},
			{"expires", func(c certificate) cell { return plain(formatTime(c.GetExpires())) }},
			{"made by", func(c certificate) cell { return plain(firstOf(c.GetIssuedBy(), "-")) }},
			{"serial", func(c certificate) cell { return plain(c.GetSerial()) }},
		})
	})
	return cmd
}

func clientState(c *argonv1.ClientCertificate) cell {
	if c.GetRevoked() != nil {
		return plain("revoked")
	}
	return cell{"good", green}
}

func (a *session) clientRemoveCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "rm NAME|SERIAL...",
		Short: "Revoke client certificates",
		Long: `Revokes all certificates of a client, or the one with this serial number: every
server refuses them from then on, and ends what they have under way. They stay
in the list until they expire. It can't be undone: make another one instead.`,
		Example:           "  argon client rm alice\n  argon client rm 1f6e0c5b7a9d42c3b8e1d0a4c7f25e93",
		Args:              takesSome("NAME"),
		ValidArgsFunction: a.completeEach(clientNames),
		RunE: a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
			return a.forEach(args, "client %s revoked", func(name string) error {
				_, err := client.Call(ctx, c.Cluster.RevokeClient, &argonv1.RevokeClientRequest{Client: name})
				return err
			})
		}),
	}
}

func (a *session) clientRenewCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "renew",
		Short: "Get another certificate for this client",
		Long: `Replaces the client certificate that this host uses by one that is good for as
long as it was at first, for the same key. It also brings the authorities that
the cluster trusts now: run it when ` + "`argon status`" + ` says that they change.`,
		Example: "  argon client renew\n  argon --certs ./alice client renew",
		Args:    noArgs,
		RunE: a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
			dir, err := a.credentialsDir()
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
			fmt.Fprintf(a.out, "certificate in %s renewed\n", dir)
			return nil
		}),
	}
}

func (a *session) clientCreateCommand() *cobra.Command {
	var ttl time.Duration
	var onlyMetrics bool
	cmd := &cobra.Command{
		Use:   "create NAME DIR",
		Short: "Make a client certificate for a remote administrator",
		Long: `Makes a client certificate and its key in a new directory, DIR, with the list of
servers. Whoever has it administers the cluster: copy it to the other host's
~/.config/argon, and delete it here. Commands there talk to the first server
that answers, and keep the list as it is now; --server or $ARGON_SERVER names
others. One with --metrics-only is for a monitoring system: it is good for
GET /metrics of every server and for nothing else.`,
		Example: `  argon client create alice ./alice --ttl 720h
  argon --certs ./alice machine ls
  argon --server 10.0.0.1,10.0.0.2 --certs ./alice machine ls
  argon client create prometheus ./prometheus --metrics-only`,
		Args:              takes("NAME", "DIR"),
		ValidArgsFunction: a.completeThenFiles(nil),
	}
	cmd.Flags().DurationVar(&ttl, "ttl", 365*24*time.Hour, "how long it is valid")
	cmd.Flags().BoolVar(&onlyMetrics, "metrics-only", false, "good for reading metrics only")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if _, err := wholeSeconds(ttl); err != nil {
			return usage(cmd, "--ttl %v: %v", ttl, err)
		}
		return nil
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		request := c.RequestCredentials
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
		fmt.Fprintf(a.out, "certificate of %s written to %s\n", args[0], args[1])
		return nil
	})
	return cmd
}
