package hostfw

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/argon-cluster/argon/internal/network/fabric"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// builtinChains returns the base chains of iptables' filter table.
func builtinChains() []string { return []string{"INPUT", "FORWARD", "OUTPUT"} }

// syncIPTables adds Argon's chains to every iptables filter table on the host, or removes them.
func syncIPTables(ctx context.Context, chains []*nftables.Chain, needed bool) error {
	commands := iptablesCommands(chains)
	if len(commands) == 0 {
		return nil
	}
	var desired map[string][]string
	if needed {
		devices, err := net.Interfaces()
		if err != nil {
			return fmt.Errorf("list network devices: %w", err)
		}
		desired = iptablesRules(devices)
	}
	var errs []error
	for _, command := range commands {
		listing, err := run(ctx, "", command, "-w", "-S")
		if changes := iptablesChanges(strings.Split(listing, "\n"), desired); err == nil && len(changes) > 0 {
			_, err = run(ctx, "*filter\n"+strings.Join(changes, "\n")+"\nCOMMIT\n", command+"-restore", "-w", "--noflush")
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// iptablesCommands returns the variants of iptables whose filter table exists. Running another variant
// would load its kernel modules.
func iptablesCommands(chains []*nftables.Chain) (list []string) {
	add := func(command, backend string) {
		if _, err := exec.LookPath(command + backend); err == nil {
			command += backend
		}
		list = append(list, command)
	}
	for _, family := range []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6} {
		name := familyName(family)
		if slices.ContainsFunc(chains, func(c *nftables.Chain) bool {
			return c.Table.Family == family && c.Table.Name == "filter" && slices.Contains(builtinChains(), c.Name)
		}) {
			add(name+"tables", "-nft")
		}
		if tables, _ := os.ReadFile("/proc/thread-self/net/" + name + "_tables_names"); bytes.Contains(tables, []byte("filter")) {
			add(name+"tables", "-legacy")
		}
	}
	return list
}

// iptablesRules returns Argon's rules for each built-in chain, in the notation of `iptables -S`.
func iptablesRules(devices []net.Interface) map[string][]string {
	var forward []string
	for _, d := range devices {
		if fabric.IsDockerBridge(d.Name) { // Docker decides who may reach its containers.
			forward = append(forward, "-o "+d.Name+" -j RETURN")
		}
	}
	const accept = "+ -j ACCEPT"
	tunnels := fmt.Sprintf("-p udp -m udp --dport %d:%d -j ACCEPT", layout.Port, layout.WireGuardPort)
	return map[string][]string{
		"INPUT":   {"-i " + bridges + accept, "-i " + wireGuards + accept, tunnels},
		"OUTPUT":  {"-o " + bridges + accept, "-o " + wireGuards + accept, tunnels},
		"FORWARD": slices.Concat(forward, []string{"-i " + bridges + accept, "-o " + bridges + accept}, bridgedRules()),
	}
}

// bridgedRules returns the rules for workloads on host bridges. The physdev match would load
// br_netfilter, so it is used only if that module is already active.
func bridgedRules() []string {
	if !filtersBridges("iptables") && !filtersBridges("ip6tables") {
		return nil
	}
	return []string{
		"-m physdev --physdev-in " + taps + "+ --physdev-is-bridged -j ACCEPT",
		"-m physdev --physdev-out " + taps + "+ --physdev-is-bridged -j ACCEPT",
	}
}

// filtersBridges reports whether bridged packets pass through the "iptables" or "ip6tables" hooks.
func filtersBridges(hooks string) bool {
	value, _ := os.ReadFile("/proc/sys/net/bridge/bridge-nf-call-" + hooks) // missing without br_netfilter
	return bytes.HasPrefix(value, []byte("1"))
}

// iptablesChanges returns the input for iptables-restore that turns a listing into the desired state.
// A chain that accepts by default is left alone. An existing jump is not moved, so that an
// administrator can insert rules before it.
func iptablesChanges(listing []string, desired map[string][]string) (changes []string) {
	for _, builtin := range builtinChains() {
		own := "ARGON-" + builtin
		jump := builtin + " -j " + own
		exists, linked := slices.Contains(listing, "-N "+own), slices.Contains(listing, "-A "+jump)
		switch rules := desired[builtin]; {
		case rules == nil && exists:
			if linked {
				changes = append(changes, "-D "+jump)
			}
			changes = append(changes, "-F "+own, "-X "+own)
		case rules != nil && (exists || dropsByDefault(listing, builtin)):
			if !slices.Equal(rulesOf(listing, own), rules) {
				changes = append(changes, ":"+own+" - [0:0]") // creates or flushes the chain
				for _, rule := range rules {
					changes = append(changes, "-A "+own+" "+rule)
				}
			}
			if !linked {
				changes = append(changes, "-I "+jump)
			}
		}
	}
	return changes
}

func dropsByDefault(listing []string, chain string) bool {
	return slices.Contains(listing, "-P "+chain+" DROP") || slices.ContainsFunc(rulesOf(listing, chain), func(rule string) bool {
		return rule == "-j DROP" || strings.HasPrefix(rule, "-j REJECT")
	})
}

func rulesOf(listing []string, chain string) (rules []string) {
	for _, line := range listing {
		if rule, ok := strings.CutPrefix(line, "-A "+chain+" "); ok {
			rules = append(rules, rule)
		}
	}
	return rules
}
