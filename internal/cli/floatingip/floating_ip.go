package floatingip

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// NewCommand returns the "argon floating-ip" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("floating-ip", "Manage floating IPs (external addresses for machines)",
		`  argon network create office --bridge br0
  argon floating-ip create site --network office --ip 192.0.2.50 --to web
  argon floating-ip show site`,
		createCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), removeCommand(sess))
}

// addTarget adds the --to flag, which selects a floating IP's target.
func addTarget(sess *session.Session, cmd *cobra.Command) *string {
	to := cmd.Flags().String("to", "", "target machine and ports, as `MACHINE[:PORT[/udp],...]`; without ports, all traffic is forwarded")
	_ = cmd.MarkFlagRequired("to")
	completion.Flag(sess, cmd, "to", completion.MachineNames)
	return to
}

func createCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Assign a floating IP to a machine",
		Long: `Forwards an address of an external network to a machine in an Argon network.
Only the server that runs the machine answers for the address, so the address
follows the machine and connections survive a live migration.

Choose an unused address outside of any DHCP range. The servers need their own
addresses in the external network.`,
		Example: `  argon floating-ip create site --network office --ip 192.0.2.50 --to web
  argon floating-ip create site6 --network office --ip 2001:db8::50 --to web
  argon floating-ip create names --network office --ip 192.0.2.53 --to dns:53,53/udp`,
		Args: command.Takes("NAME"),
	}
	f, to := cliflag.AddFormat(cmd), addTarget(sess, cmd)
	network := cmd.Flags().String("network", "", "network that the address belongs to, which must have been created with --bridge")
	ips := cmd.Flags().StringSlice("ip", nil, "IP address, such as 192.0.2.50, or an IPv4 and an IPv6 address separated by a comma")
	_ = cmd.MarkFlagRequired("network")
	_ = cmd.MarkFlagRequired("ip")
	completion.Flag(sess, cmd, "network", completion.NetworkNames)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		target, err := parseTarget(*to)
		if err != nil {
			return err
		}
		res, err := c.FloatingIPs.CreateFloatingIP(ctx, &argonv1.CreateFloatingIPRequest{
			Name: args[0], Spec: &argonv1.FloatingIPSpec{NetworkId: *network, Ips: *ips, To: target},
		})
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetFloatingIp(), columns(sess))
	})
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List floating IPs and the server that announces each",
		Example: "  argon floating-ip ls",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	req := &argonv1.ListFloatingIPsRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := query.Collect(client.All(ctx, c.FloatingIPs.ListFloatingIPs, req, (*argonv1.ListFloatingIPsResponse).GetFloatingIps))
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, list, columns(sess))
	})
	return cmd
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a floating IP and its status",
		Example:           "  argon floating-ip show site",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.FloatingIPNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.FloatingIPs.GetFloatingIP(ctx, &argonv1.GetFloatingIPRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetFloatingIp(), columns(sess), details)
	})
	return cmd
}

func setCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change the machine or TCP/UDP ports that a floating IP forwards to",
		Long: `Forwards a floating IP to another machine or other ports. Connections to the
previous target are dropped. The new server answers once the previous server
has released the address or is fenced.`,
		Example:           "  argon floating-ip set site --to web2",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.FloatingIPNames),
	}
	f, to := cliflag.AddFormat(cmd), addTarget(sess, cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		target, err := parseTarget(*to)
		if err != nil {
			return err
		}
		res, err := c.FloatingIPs.SetFloatingIP(ctx, &argonv1.SetFloatingIPRequest{Name: args[0], To: target})
		if err != nil {
			return err
		}
		v := res.GetFloatingIp()
		if watch.Releasing(v) {
			if v, err = awaitRelease(ctx, sess, c, args[0], "move"); err != nil {
				return err
			}
		}
		if v == nil {
			return fmt.Errorf("floating IP %s was removed during the move", args[0])
		}
		return output.PrintOne(sess.Out, *f, v, columns(sess))
	})
	return cmd
}

// awaitRelease waits until the previous server has released a floating IP, and returns nil if the
// floating IP no longer exists. change names the operation for the error after a timeout.
func awaitRelease(ctx context.Context, sess *session.Session, c *client.Client, name, change string) (*argonv1.FloatingIPView, error) {
	v, err := watch.FloatingIPRelease(ctx, sess, c, name)
	if err == nil && watch.Releasing(v) {
		err = fmt.Errorf("the %s of floating IP %s is pending: %s; it completes when you reconnect that server, or power it off and run `argon server confirm-off`",
			change, name, cmp.Or(v.GetProblem(), "its server has not applied the change"))
	}
	return v, err
}

func removeCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "rm NAME...",
		Short:             "Remove floating IPs",
		Long:              "Removes floating IPs. No server answers for them afterwards. Machines are kept.",
		Example:           "  argon floating-ip rm site",
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.FloatingIPNames),
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "floating IP %s removed", func(name string) error {
			_, err := c.FloatingIPs.RemoveFloatingIP(ctx, &argonv1.RemoveFloatingIPRequest{Name: name})
			if err == nil {
				_, err = awaitRelease(ctx, sess, c, name, "removal")
			}
			return err
		})
	})
	return cmd
}

func columns(sess *session.Session) []output.Column[*argonv1.FloatingIPView] {
	type view = *argonv1.FloatingIPView
	return []output.Column[view]{
		{Name: "name", Value: func(v view) output.Cell { return output.Plain(v.GetFloatingIp().GetMeta().GetName()) }},
		{Name: "address", Value: func(v view) output.Cell {
			return output.Plain(strings.Join(v.GetFloatingIp().GetSpec().GetIps(), ", "))
		}},
		{Name: "network", Value: func(v view) output.Cell { return output.Plain(v.GetNetwork()) }},
		{Name: "target", Value: func(v view) output.Cell { return output.Plain(targetText(v)) }},
		{Name: "server", Value: func(v view) output.Cell { return output.Plain(v.GetServer()) }},
		{Name: "age", Value: func(v view) output.Cell {
			return output.Plain(output.Age(sess.Now(), v.GetFloatingIp().GetMeta().GetCreated()))
		}},
		{Name: "problem", Value: func(v view) output.Cell { return output.Plain(v.GetProblem()) }},
	}
}

// details holds the extra columns that are shown for a single floating IP.
var details = []output.Column[*argonv1.FloatingIPView]{
	{Name: "unavailable on", Value: func(v *argonv1.FloatingIPView) output.Cell {
		return output.Plain(cmp.Or(strings.Join(v.GetUnavailableServers(), ", "), "-"))
	}},
	{Name: "id", Value: func(v *argonv1.FloatingIPView) output.Cell { return output.Plain(v.GetFloatingIp().GetMeta().GetId()) }},
}

// targetText formats a target in the syntax that parseTarget accepts.
func targetText(v *argonv1.FloatingIPView) string {
	var ports []string
	for _, p := range v.GetFloatingIp().GetSpec().GetTo().GetPorts() {
		text := strconv.Itoa(int(p.GetPort()))
		if p.GetUdp() {
			text += "/udp"
		}
		ports = append(ports, text)
	}
	if len(ports) == 0 {
		return v.GetMachine()
	}
	return v.GetMachine() + ":" + strings.Join(ports, ",")
}

// parseTarget parses the value of --to: MACHINE, or MACHINE:PORT[/tcp|/udp] with further ports
// separated by commas.
func parseTarget(text string) (*argonv1.FloatingIPTarget, error) {
	machine, ports, named := strings.Cut(text, ":")
	to := &argonv1.FloatingIPTarget{MachineId: machine}
	if !named {
		return to, nil
	}
	for one := range strings.SplitSeq(ports, ",") {
		number, protocol, _ := strings.Cut(one, "/")
		port, err := strconv.ParseUint(number, 10, 16)
		if err != nil || protocol != "" && protocol != "tcp" && protocol != "udp" {
			return nil, fmt.Errorf("--to %q: invalid port %q (want a port such as 443 or 53/udp)", text, one)
		}
		to.Ports = append(to.Ports, &argonv1.FloatingIPPort{Port: uint32(port), Udp: protocol == "udp"})
	}
	return to, nil
}
