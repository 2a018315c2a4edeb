package backupjob

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/networkops"
)

// keepRestrictions keeps a restore in place from granting access that the replaced workload lacks.
func (p *plan) keepRestrictions(st *catalog.State, meta *argonv1.Meta, s *argonv1.MachineSpec) error {
	current := proto.CloneOf(p.old.Spec())
	if current == nil {
		return nil
	}
	if p.options.GetNetwork() == "" && networkops.JoinsNetwork(current, s) {
		if p.definition.GetCheckpoint() != nil {
			return ops.Errorf(ops.ReasonUnsuitable,
				"machine %s has left a network since the backup: join that network, or use --discard-memory", meta.GetName())
		}
		p.notef("the workload keeps its current NICs, because it has left a network since the backup")
		s.Networks = current.GetNetworks()
	}
	s.Ports = dropWithdrawn(p, "published ports", s.GetPorts(), current.GetPorts(), equalMessages)
	s.DevicePools = dropWithdrawn(p, "device pools", s.GetDevicePools(), current.GetDevicePools(), equalStrings)
	if p.old.Machine != nil { // An app without its share would write to its temporary layer instead.
		s.Shares = dropWithdrawn(p, "shares", s.GetShares(), current.GetShares(), equalMessages)
	}
	if c, now := s.GetContainer(), current.GetContainer(); c != nil {
		c.Devices = dropWithdrawn(p, "devices", c.GetDevices(), now.GetDevices(), equalMessages)
		c.Capabilities = dropWithdrawn(p, "capabilities", c.GetCapabilities(), now.GetCapabilities(), equalStrings)
		if !proto.Equal(c.GetExport(), now.GetExport()) {
			p.notef("the share keeps its current access settings")
			c.Export = now.GetExport()
		}
	}
	return p.keepFirewallLabels(st, meta, s)
}

func equalMessages[M proto.Message](a, b M) bool { return proto.Equal(a, b) }

func equalStrings(a, b string) bool { return a == b }

// dropWithdrawn returns the saved entries that are also current, and notes if there are others.
func dropWithdrawn[T any](p *plan, noun string, saved, current []T, equal func(a, b T) bool) []T {
	kept := slices.DeleteFunc(slices.Clone(saved), func(a T) bool {
		return !slices.ContainsFunc(current, func(b T) bool { return equal(a, b) })
	})
	if len(kept) < len(saved) {
		p.notef("the %s that were removed or changed since the backup are not restored", noun)
	}
	return kept
}

// keepFirewallLabels keeps the current values of the labels that firewall rules select.
func (p *plan) keepFirewallLabels(st *catalog.State, meta *argonv1.Meta, s *argonv1.MachineSpec) error {
	labels := map[string]string{}
	maps.Copy(labels, meta.GetLabels())
	for _, id := range record.NetworksOf(s) {
		for rule := range st.RulesFor(id) {
			for _, peer := range record.Peers(rule.GetSpec()) {
				key, _, _ := strings.Cut(peer.GetLabel(), "=")
				delete(labels, key)
				if value, ok := p.old.Meta.GetLabels()[key]; ok {
					labels[key] = value
				}
			}
		}
	}
	if maps.Equal(labels, meta.GetLabels()) {
		return nil
	}
	p.notef("the labels that firewall rules select keep their current values")
	return p.copyLabels(meta, &argonv1.Meta{
		Labels: labels, InheritedLabels: meta.GetInheritedLabels(), DeletionProtection: meta.GetDeletionProtection(),
	})
}
