package cli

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
)

func (a *session) networkTraceCommand() *cobra.Command {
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
		Args:              takes("FROM", "TO[:PORT]"),
		ValidArgsFunction: a.complete(machineNames, machineNames),
	}
	f := addFormat(cmd)
	cmd.Flags().BoolVar(&req.Udp, "udp", false, "the port is one of UDP")
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		req.From = args[0]
		if req.To, req.Port, err = parseDestination(args[1]); err != nil {
			return usage(cmd, "%v", err)
		}
		if req.GetUdp() && req.GetPort() == 0 {
			return usage(cmd, "--udp without a port: write %s:PORT", args[1])
		}
		return nil
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := client.Call(ctx, c.Networks.TraceNetwork, req)
		if err != nil {
			return err
		}
		if err := a.printWay(*f, res); err != nil || res.GetDropReason() == "" {
			return err
		}
		return &toldError{exitFailed}
	})
	return cmd
}

// printWay prints a hop on each line.
func (a *session) printWay(f format, way *argonv1.TraceNetworkResponse) error {
	if f != formatTable {
		return printData(a, f, way)
	}
	lead := ""
	for _, hop := range way.GetHops() {
		fmt.Fprintln(a.out, lead+hop)
		lead = "-> "
	}
	if why := way.GetDropReason(); why != "" {
		fmt.Fprintln(a.out, "stopped: "+why)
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
