package firewall

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// This file parses and formats firewall rules for the command line.

// ruleFlags holds the flags that define a rule.
type ruleFlags struct {
	from, to, ports []string
	protocol        string
	allow, deny     bool
	spec            argonv1.FirewallRuleSpec
}

// specFields maps each flag to its field in a FirewallRuleSpec.
var specFields = map[string]string{
	"from": "from", "add-from": "from", "remove-from": "from", "to": "to", "add-to": "to", "remove-to": "to",
	"port": "ports", "add-port": "ports", "remove-port": "ports", "protocol": "protocol",
	"allow": "action", "deny": "action", "out": "egress", "priority": "priority",
}

func (r *ruleFlags) add(sess *session.Session, cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringSliceVar(&r.from, "from", nil, "comma-separated `SOURCES`: machines, label:KEY=VALUE, addresses or subnets")
	f.StringSliceVar(&r.to, "to", nil, "comma-separated `DESTINATIONS`: machines, label:KEY=VALUE, addresses or subnets")
	f.StringSliceVar(&r.ports, "port", nil, "comma-separated destination `PORTS`, such as 443 or 8000-8099")
	f.StringVar(&r.protocol, "protocol", "", "protocol to match: tcp, udp or icmp (default: all, or TCP and UDP with --port)")
	f.BoolVar(&r.allow, "allow", false, "allow matching traffic")
	f.BoolVar(&r.deny, "deny", false, "drop matching traffic")
	f.BoolVar(&r.spec.Egress, "out", false, "match outbound traffic from the network's machines instead of inbound traffic")
	f.Uint32Var(&r.spec.Priority, "priority", 0,
		"rule priority; rules with lower numbers are evaluated first (default: after all other rules)")
	cmd.MarkFlagsMutuallyExclusive("allow", "deny")
	completion.Words(cmd, "protocol", "tcp", "udp", "icmp")
	completion.Flag(sess, cmd, "from", completion.Names[*argonv1.Machine])
	completion.Flag(sess, cmd, "to", completion.Names[*argonv1.Machine])
}

// read sets the fields of the spec that are not bound to a flag.
func (r *ruleFlags) read(cmd *cobra.Command, _ []string) error {
	s := &r.spec
	s.From, s.To = parsePeers(r.from), parsePeers(r.to)
	if r.allow {
		s.Action = argonv1.FirewallAction_FIREWALL_ACTION_ALLOW
	} else if r.deny {
		s.Action = argonv1.FirewallAction_FIREWALL_ACTION_DENY
	}
	var ok bool
	if s.Protocol, ok = record.ParseEnum[argonv1.FirewallProtocol](r.protocol); !ok {
		return command.Usagef(cmd, "invalid --protocol %q (want tcp, udp or icmp)", r.protocol)
	}
	for _, text := range r.ports {
		p, err := parseRange(text)
		if err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		s.Ports = append(s.Ports, p)
	}
	if cmd.Flags().Changed("priority") && s.GetPriority() == 0 {
		return command.Usagef(cmd, "--priority 0: priorities start at 1")
	}
	return nil
}

func parsePeers(list []string) (peers []*argonv1.FirewallPeer) {
	for _, text := range list {
		p := &argonv1.FirewallPeer{Kind: &argonv1.FirewallPeer_MachineId{MachineId: text}}
		if label, ok := strings.CutPrefix(text, "label:"); ok {
			p.Kind = &argonv1.FirewallPeer_Label{Label: label}
		} else if strings.ContainsAny(text, ".:/") { // Machine names contain none of these.
			p.Kind = &argonv1.FirewallPeer_Subnet{Subnet: text}
		}
		peers = append(peers, p)
	}
	return peers
}

func parseRange(text string) (*argonv1.PortRange, error) {
	first, last, several := strings.Cut(text, "-")
	a, err := strconv.ParseUint(first, 10, 16)
	var b uint64
	if several {
		var failed error
		b, failed = strconv.ParseUint(last, 10, 16)
		err = cmp.Or(err, failed)
	}
	if err != nil || a == 0 || several && b < a {
		return nil, fmt.Errorf("invalid --port %q (want a port such as 443, or a range such as 8000-8099)", text)
	}
	return &argonv1.PortRange{First: uint32(a), Last: uint32(b)}, nil
}

// formatAction formats a rule's action and direction.
func formatAction(s *argonv1.FirewallRuleSpec) string {
	if s.GetEgress() {
		return record.FormatEnum(s.GetAction()) + " out"
	}
	return record.FormatEnum(s.GetAction()) + " in"
}

// portRangeTexts formats port ranges in the syntax that the --port flag accepts.
func portRangeTexts(ports []*argonv1.PortRange) (list []string) {
	for _, p := range ports {
		text := fmt.Sprint(p.GetFirst())
		if p.GetLast() > p.GetFirst() {
			text += fmt.Sprint("-", p.GetLast())
		}
		list = append(list, text)
	}
	return list
}

func formatPorts(s *argonv1.FirewallRuleSpec) string {
	return cmp.Or(strings.TrimSpace(record.FormatEnum(s.GetProtocol())+" "+strings.Join(portRangeTexts(s.GetPorts()), ",")), "any")
}
