package network

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func traceCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.TraceNetworkRequest{}
	cmd := &cobra.Command{
		Use:   "trace FROM TO[:PORT]",
		Short: "Say where what a machine sends would go, and what would stop it",
		Long: `Says hop by hop where something from machine FROM to TO would go now: by which
bridges, tunnels and servers, and what the firewall says. TO is a machine, an
address or a name outside; without a port it is a ping. Ends with code 1 if it
would not arrive.

It is read from the cluster's records, and nothing is sent: what runs in the
machines, the hosts' own firewalls and the wires between them are not looked at.
The address that it has outside is what the sender's server says of its routes.`,
		Example: `  argon network trace web db:5432
  argon network trace web dns:53 --udp
  argon network trace web 192.0.2.7`,
		Args:              command.Takes("FROM", "TO[:PORT]"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&req.Udp, "udp", false, "the port is one of UDP")
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		req.From = args[0]
		if req.To, req.Port, err = parseDestination(args[1]); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		if req.GetUdp() && req.GetPort() == 0 {
			return command.Usagef(cmd, "--udp without a port: write %s:PORT", args[1])
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := client.Call(ctx, c.Networks.TraceNetwork, req)
		if err != nil {
			return err
		}
		if err := printWay(sess, *f, res); err != nil || res.GetDropReason() == "" {
			return err
		}
		return &command.ExitError{Code: command.ExitFailed}
	})
	return cmd
}

// printWay prints a hop on each line.
func printWay(sess *session.Session, f output.Format, way *argonv1.TraceNetworkResponse) error {
	if f != output.Table {
		return output.PrintData(sess.Out, f, way)
	}
	lead := ""
	for _, hop := range way.GetHops() {
		fmt.Fprintln(sess.Out, lead+hop)
		lead = "-> "
	}
	if why := way.GetDropReason(); why != "" {
		fmt.Fprintln(sess.Out, "stopped: "+why)
	}
	return nil
}

// parseDestination reads TO[:PORT]. IPv6 addresses with a port are in brackets.
func parseDestination(text string) (to string, port uint32, err error) {
	if _, err := netip.ParseAddr(text); err == nil || !strings.Contains(text, ":") {
		return text, 0, nil
	}
	to, number, err := net.SplitHostPort(text)
	if err != nil || to == "" {
		return "", 0, fmt.Errorf("%q is neither a machine nor an address, with or without a port, such as db:5432 or [fd00::7]:80", text)
	}
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil || n == 0 {
		return "", 0, fmt.Errorf("%q: port %q: give one of 1 to 65535", text, number)
	}
	return to, uint32(n), nil
}
