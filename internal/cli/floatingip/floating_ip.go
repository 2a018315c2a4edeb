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
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

type (
	view     = *argonv1.FloatingIP
	commands = crud.Commands[view]
)

// NewCommand returns the "argon floating-ip" command.
func NewCommand(sess *session.Session) *cobra.Command {
	ips := commands{Session: sess, Columns: columns(sess), Details: details}
	return command.Group("floating-ip", "Manage floating IPs (external addresses for machines)",
		`  argon network create office --bridge br0
  argon floating-ip create site --network office --ip 192.0.2.50 --to web
  argon floating-ip show site`,
		createCommand(ips),
		ips.List(&cobra.Command{Short: "List floating IPs and the server that announces each", Example: "  argon floating-ip ls"}),
		ips.Show(&cobra.Command{Short: "Show a floating IP and its status", Example: "  argon floating-ip show site"}),
		setCommand(ips),
		removeCommand(ips),
	)
}

// addTarget adds the --to flag, and returns the spec in which it sets the target.
func addTarget(sess *session.Session, cmd *cobra.Command) *argonv1.FloatingIPSpec {
	spec := &argonv1.FloatingIPSpec{}
	to := cmd.Flags().String("to", "",
		"target machine and ports, as `MACHINE[:PORT[/udp],...]`; without ports, all traffic is forwarded")
	completion.Flag(sess, cmd, "to", completion.Names[*argonv1.Machine])
	cmd.PreRunE = func(*cobra.Command, []string) (err error) {
		spec.To, err = parseTarget(*to)
		return err
	}
	return spec
}

func createCommand(ips commands) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Assign a floating IP to a machine",
		Long: `Forwards an address of an external network to a machine in an Argon network.
Only the server that runs the machine answers for the address, so the address
follows the machine and connections survive a live migration.

Choose an unused address outside of any DHCP range. The servers need their own
addresses in the external network.`,
		Example: `  argon floating-ip create site --network office --ip 192.0.2.50 --to web
  argon floating-ip create site6 --network office --ip 2001:db8::50 --to web
  argon floating-ip create names --network office --ip 192.0.2.53 --to dns:53,53/udp`,
	}
	spec := addTarget(ips.Session, cmd)
	cmd.Flags().StringVar(&spec.NetworkId, "network", "",
		"network that the address belongs to, which must have been created with --bridge")
	cmd.Flags().StringSliceVar(&spec.Ips, "ip", nil,
		"IP address, such as 192.0.2.50, or an IPv4 and an IPv6 address separated by a comma")
	for _, flag := range []string{"to", "network", "ip"} {
		_ = cmd.MarkFlagRequired(flag)
	}
	completion.Flag(ips.Session, cmd, "network", completion.Names[*argonv1.Network])
	return ips.Create(cmd, spec)
}

func setCommand(ips commands) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Change the machine or TCP/UDP ports that a floating IP forwards to",
		Long: `Forwards a floating IP to another machine or other ports. Connections to the
previous target are dropped. The new server answers once the previous server
has released the address or is fenced.`,
		Example: "  argon floating-ip set site --to web2",
	}
	ips.AwaitSet = func(ctx context.Context, c *client.Client, v view) (_ view, err error) {
		name := v.GetMeta().GetName()
		if watch.Releasing(v) {
			v, err = awaitRelease(ctx, ips.Session, c, name, "move")
		}
		if v == nil && err == nil {
			err = fmt.Errorf("floating IP %s was removed during the move", name)
		}
		return v, err
	}
	return ips.Set(cmd, addTarget(ips.Session, cmd), map[string]string{"to": "to"}, nil)
}

// awaitRelease waits until the previous server has released a floating IP, and returns nil if the
// floating IP no longer exists. change names the operation for the error after a timeout.
func awaitRelease(ctx context.Context, sess *session.Session, c *client.Client, name, change string) (*argonv1.FloatingIP, error) {
	v, err := watch.FloatingIPRelease(ctx, sess, c, name)
	if err == nil && watch.Releasing(v) {
		err = fmt.Errorf("the %s of floating IP %s is pending: %s; "+
			"it completes when you reconnect that server, or power it off and run `argon server confirm-off`",
			change, name, cmp.Or(v.GetStatus().GetProblem(), "its server has not applied the change"))
	}
	return v, err
}

func removeCommand(ips commands) *cobra.Command {
	ips.AwaitRemoval = func(ctx context.Context, c *client.Client, name string) error {
		_, err := awaitRelease(ctx, ips.Session, c, name, "removal")
		return err
	}
	return ips.Remove(&cobra.Command{
		Short:   "Remove floating IPs",
		Long:    "Removes floating IPs. No server answers for them afterwards. Machines are kept.",
		Example: "  argon floating-ip rm site",
	})
}

func columns(sess *session.Session) []output.Column[*argonv1.FloatingIP] {
	return []output.Column[view]{
		output.Text("name", func(v view) string { return v.GetMeta().GetName() }),
		output.Text("address", func(v view) string {
			return strings.Join(v.GetSpec().GetIps(), ", ")
		}),
		output.Text("network", func(v view) string { return v.GetSpec().GetNetworkId() }),
		output.Text("target", targetText),
		output.Text("server", func(v view) string { return v.GetStatus().GetServer() }),
		output.Text("age", func(v view) string {
			return output.Age(sess.Now(), v.GetMeta().GetCreated())
		}),
		output.Text("problem", func(v view) string { return v.GetStatus().GetProblem() }),
	}
}

func details(view) []output.Column[view] {
	return []output.Column[view]{
		output.Text("unavailable on", func(v view) string {
			return strings.Join(v.GetStatus().GetUnavailableServers(), ", ")
		}),
		output.Text("id", func(v view) string { return v.GetMeta().GetId() }),
	}
}

// targetText formats a target in the syntax that parseTarget accepts.
func targetText(v *argonv1.FloatingIP) string {
	var ports []string
	for _, p := range v.GetSpec().GetTo().GetPorts() {
		text := strconv.Itoa(int(p.GetPort()))
		if p.GetUdp() {
			text += "/udp"
		}
		ports = append(ports, text)
	}
	if len(ports) == 0 {
		return v.GetSpec().GetTo().GetMachineId()
	}
	return v.GetSpec().GetTo().GetMachineId() + ":" + strings.Join(ports, ",")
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
