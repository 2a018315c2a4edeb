package cli

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

func (a *session) addressCommand() *cobra.Command {
	return group("floating-ip", "Addresses outside that lead to machines, wherever those run",
		`  argon network create office --bridge br0
  argon floating-ip create site --network office --ip 192.0.2.50 --to web
  argon floating-ip show site`,
		a.addressCreateCommand(), a.addressListCommand(), a.addressShowCommand(), a.addressSetCommand(), a.addressRemoveCommand())
}

// addTarget adds the flag that says what an address leads to.
func (a *session) addTarget(cmd *cobra.Command) *string {
	to := cmd.Flags().String("to", "", "the machine that it leads to, `MACHINE[:PORT[/udp],...]`; without ports all lead there")
	_ = cmd.MarkFlagRequired("to")
	a.completeFlag(cmd, "to", machineNames)
	return to
}

func (a *session) addressCreateCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Have an address outside lead to a machine",
		Long: `Has an address of a network outside lead to a machine in a network of Argon's.
The server that the machine runs on answers for it, and no other; so the address
goes where the machine goes, and connections outlive a migration.

Choose an address that nobody has there, and that no DHCP server gives away. The
servers need addresses of their own in that network.`,
		Example: `  argon floating-ip create site --network office --ip 192.0.2.50 --to web
  argon floating-ip create site6 --network office --ip 2001:db8::50 --to web
  argon floating-ip create names --network office --ip 192.0.2.53 --to dns:53,53/udp`,
		Args: takes("NAME"),
	}
	f, to := addFormat(cmd), a.addTarget(cmd)
	network := cmd.Flags().String("network", "", "the network that it is of, one that was made with --bridge")
	ips := cmd.Flags().StringSlice("ip", nil, "the address itself, such as 192.0.2.50; or one of IPv4 and one of IPv6, separated by a comma")
	_ = cmd.MarkFlagRequired("network")
	_ = cmd.MarkFlagRequired("ip")
	a.completeFlag(cmd, "network", networkNames)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		target, err := parseTarget(*to)
		if err != nil {
			return err
		}
		res, err := client.Call(ctx, c.FloatingIPs.CreateFloatingIP, &argonv1.CreateFloatingIPRequest{
			Name: args[0], Spec: &argonv1.FloatingIPSpec{NetworkId: *network, Ips: *ips, To: target},
		})
		if err != nil {
			return err
		}
		return printOne(a, *f, res.GetFloatingIp(), a.addressColumns())
	})
	return cmd
}

func (a *session) addressListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the addresses, and which server answers for each",
		Example: "  argon floating-ip ls",
		Args:    noArgs,
	}
	f := addFormat(cmd)
	req := &argonv1.ListFloatingIPsRequest{}
	addPrefix(cmd, &req.NamePrefix)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := every(client.All(ctx, c.FloatingIPs.ListFloatingIPs, req, (*argonv1.ListFloatingIPsResponse).GetFloatingIps))
		if err != nil {
			return err
		}
		return printList(a, *f, list, a.addressColumns())
	})
	return cmd
}

func (a *session) addressShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show one address, and why nobody answers for it",
		Example:           "  argon floating-ip show site",
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(addressNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.FloatingIPs.GetFloatingIP, &argonv1.GetFloatingIPRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return showOne(a, *f, res.GetFloatingIp(), a.addressColumns(), addressDetails)
	})
	return cmd
}

func (a *session) addressSetCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Have an address lead elsewhere",
		Long: `Has an address lead to another machine, or to other ports. Connections to the
old one end.`,
		Example:           "  argon floating-ip set site --to web2",
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(addressNames),
	}
	f, to := addFormat(cmd), a.addTarget(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		target, err := parseTarget(*to)
		if err != nil {
			return err
		}
		res, err := client.Call(ctx, c.FloatingIPs.SetFloatingIP, &argonv1.SetFloatingIPRequest{Name: args[0], To: target})
		if err != nil {
			return err
		}
		return printOne(a, *f, res.GetFloatingIp(), a.addressColumns())
	})
	return cmd
}

func (a *session) addressRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "rm NAME...",
		Short:             "Remove addresses",
		Long:              "Removes addresses: nobody answers for them from then on. The machines stay.",
		Example:           "  argon floating-ip rm site",
		Args:              takesSome("NAME"),
		ValidArgsFunction: a.completeEach(addressNames),
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		return a.forEach(args, "address %s removed", func(name string) error {
			_, err := client.Call(ctx, c.FloatingIPs.RemoveFloatingIP, &argonv1.RemoveFloatingIPRequest{Name: name})
			return err
		})
	})
	return cmd
}

func (a *session) addressColumns() []column[*argonv1.FloatingIPView] {
	type view = *argonv1.FloatingIPView
	return []column[view]{
		{"name", func(v view) cell { return plain(v.GetFloatingIp().GetMeta().GetName()) }},
		{"floating-ip", func(v view) cell { return plain(strings.Join(v.GetFloatingIp().GetSpec().GetIps(), ", ")) }},
		{"network", func(v view) cell { return plain(v.GetNetwork()) }},
		{"leads to", func(v view) cell { return plain(targetText(v)) }},
		{"answered by", func(v view) cell { return plain(firstOf(v.GetServer(), "nobody")) }},
		{"age", func(v view) cell { return plain(formatAge(a.now(), v.GetFloatingIp().GetMeta().GetCreated())) }},
	}
}

// addressDetails are shown of a single address only.
var addressDetails = []column[*argonv1.FloatingIPView]{
	{"problem", func(v *argonv1.FloatingIPView) cell { return plain(firstOf(v.GetProblem(), "-")) }},
	{"not on", func(v *argonv1.FloatingIPView) cell {
		return plain(firstOf(strings.Join(v.GetUnavailableServers(), ", "), "-"))
	}},
	{"id", func(v *argonv1.FloatingIPView) cell { return plain(v.GetFloatingIp().GetMeta().GetId()) }},
}

// targetText is what parseTarget reads.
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

// parseTarget reads what --to was given: MACHINE, or MACHINE:PORT[/tcp|/udp], and more ports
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
			return nil, fmt.Errorf("--to %q: %q is no port: write it like 443 or 53/udp", text, one)
		}
		to.Ports = append(to.Ports, &argonv1.FloatingIPPort{Port: uint32(port), Udp: protocol == "udp"})
	}
	return to, nil
}
