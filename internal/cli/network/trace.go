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
		Short: "Trace the path of a packet",
		Long: `Shows the path that a packet from machine FROM to TO would take: its bridges,
tunnels and servers, and the firewall decisions. TO is a machine, an IP address
or an external hostname. Without a port, the packet is a ping. The command exits
with code 1 if the packet would be dropped. FROM and TO can also name an app
instance, or an app, which stands for its first running instance.

The path is computed from the cluster's records, and no packet is sent. Guest
configuration, host firewalls and the physical network are not considered. The
external source address comes from the routing table of the sender's server.`,
		Example: `  argon network trace web db:5432
  argon network trace web dns:53 --udp
  argon network trace web 192.0.2.7`,
		Args:              command.Takes("FROM", "TO[:PORT]"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine], completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&req.Udp, "udp", false, "trace a UDP packet instead of TCP")
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		req.From = args[0]
		if req.To, req.Port, err = parseDestination(args[1]); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		if req.GetUdp() && req.GetPort() == 0 {
			return command.Usagef(cmd, "--udp requires a port: use %s:PORT", args[1])
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := c.Networks.TraceNetwork(ctx, req)
		if err != nil {
			return err
		}
		if err := printPath(sess, *f, res); err != nil || res.GetDropReason() == "" {
			return err
		}
		return &command.ExitError{Code: command.ExitFailed}
	})
	return cmd
}

// printPath prints one hop per line.
func printPath(sess *session.Session, f output.Format, way *argonv1.TraceNetworkResponse) error {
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

// parseDestination parses TO[:PORT]. An IPv6 address with a port must be in brackets.
func parseDestination(text string) (to string, port uint32, err error) {
	if _, err := netip.ParseAddr(text); err == nil || !strings.Contains(text, ":") {
		return text, 0, nil
	}
	to, number, err := net.SplitHostPort(text)
	if err != nil || to == "" {
		return "", 0, fmt.Errorf("invalid destination %q (want a machine or address with an optional port, "+
			"such as db:5432 or [fd00::7]:80)", text)
	}
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil || n == 0 {
		return "", 0, fmt.Errorf("destination %q: invalid port %q (want 1-65535)", text, number)
	}
	return to, uint32(n), nil
}
