package firewall

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
)

// listEdit holds the values of the flags --add-NAME and --remove-NAME.
type listEdit struct {
	name        string
	add, remove []string
}

func (e *listEdit) addFlags(cmd *cobra.Command, name, entries string) {
	e.name = name
	cmd.Flags().StringSliceVar(&e.add, "add-"+name, nil, "add these comma-separated "+entries+" to the rule")
	cmd.Flags().StringSliceVar(&e.remove, "remove-"+name, nil, "remove these comma-separated "+entries+" from the rule")
	cmd.MarkFlagsMutuallyExclusive(name, "add-"+name)
	cmd.MarkFlagsMutuallyExclusive(name, "remove-"+name)
}

// given reports whether a flag was used, even with an empty list.
func (e *listEdit) given() bool { return e.add != nil || e.remove != nil }

// apply returns the edited list of a firewall rule. It rejects the edit if the list is empty before
// or afterwards. An empty list matches everything, so adding the first entry would narrow the rule
// and removing the last entry would widen it.
func (e *listEdit) apply(list []string) ([]string, error) {
	if len(list) == 0 {
		return nil, fmt.Errorf("the rule has no --%s list and matches everything: set one with --%[1]s", e.name)
	}
	if err := cliflag.RemoveEntries(&list, "remove-"+e.name, e.remove, entrySpellings); err != nil {
		return nil, err
	}
	for _, entry := range e.add {
		if !slices.ContainsFunc(list, func(has string) bool { return slices.Contains(entrySpellings(has), entry) }) {
			list = append(list, entry)
		}
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("--remove-%s would leave an empty list, which matches everything: "+
			"remove the rule, or use --%[1]s ''", e.name)
	}
	return list, nil
}

// entrySpellings returns the equivalent spellings of an entry in a firewall rule's list. A single
// IP address can be written with or without its prefix length.
func entrySpellings(entry string) []string {
	if p, err := netip.ParsePrefix(entry); err == nil && p.IsSingleIP() {
		return []string{entry, p.Addr().String()}
	}
	return []string{entry}
}

// ruleEdits are the flags of `firewall set` that add and remove list entries.
type ruleEdits struct{ from, to, ports listEdit }

func (r *ruleEdits) add(cmd *cobra.Command) {
	r.from.addFlags(cmd, "from", "`SOURCES`")
	r.to.addFlags(cmd, "to", "`DESTINATIONS`")
	r.ports.addFlags(cmd, "port", "`PORTS`")
}

// complete applies the edits to the lists of the current rule, and stores the results in spec.
func (r *ruleEdits) complete(spec *argonv1.FirewallRuleSpec, current view) (err error) {
	if r.from.given() {
		spec.From, err = editPeers(&r.from, current.GetSpec().GetFrom(), current.GetStatus().GetFrom())
	}
	if r.to.given() && err == nil {
		spec.To, err = editPeers(&r.to, current.GetSpec().GetTo(), current.GetStatus().GetTo())
	}
	if r.ports.given() && err == nil {
		spec.Ports, err = editPorts(&r.ports, current.GetSpec().GetPorts())
	}
	if err != nil {
		return fmt.Errorf("firewall rule %s: %w", current.GetMeta().GetName(), err)
	}
	return nil
}

// editPeers applies an edit to a firewall rule's peer list. The "names" slice holds the peers'
// display names. Unchanged entries are not resolved again, because they may refer to removed
// machines.
func editPeers(e *listEdit, peers []*argonv1.FirewallPeer, names []string) ([]*argonv1.FirewallPeer, error) {
	edited, err := e.apply(slices.Clone(names))
	result := parsePeers(edited)
	for i, name := range edited {
		if j := slices.Index(names, name); j >= 0 && j < len(peers) {
			result[i] = peers[j]
		}
	}
	return result, err
}

func editPorts(e *listEdit, ports []*argonv1.PortRange) ([]*argonv1.PortRange, error) {
	edited, err := e.apply(portRangeTexts(ports))
	if err != nil {
		return nil, err
	}
	result := make([]*argonv1.PortRange, len(edited))
	for i, text := range edited {
		if result[i], err = parseRange(text); err != nil {
			return nil, err
		}
	}
	return result, nil
}
