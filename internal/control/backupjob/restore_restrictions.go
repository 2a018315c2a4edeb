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
	if networkops.KeepAntiSpoofing(s.GetNetworks(), current.GetNetworks()) {
		p.notef("the NICs keep their current anti-spoofing settings and VLANs")
	}
	s.Ports = dropWithdrawn(p, "published ports", s.GetPorts(), current.GetPorts(), equalMessages)
	s.DevicePools = dropWithdrawn(p, "device pools", s.GetDevicePools(), current.GetDevicePools(), equalStrings)
	p.keepShareRestrictions(s, current.GetShares())
	if c := s.GetContainer(); c != nil {
		p.keepContainerRestrictions(c, current.GetContainer())
	}
	return p.keepFirewallLabels(st, meta, s)
}

// keepAppRestrictions is like keepRestrictions, and also covers the settings outside an app's template.
func (p *plan) keepAppRestrictions(st *catalog.State, g *argonv1.App) error {
	if p.old.App == nil {
		return nil
	}
	s, allowed := g.GetSpec(), p.old.App.GetSpec().GetAllowMessaging()
	if !slices.Equal(s.GetAllowMessaging(), allowed) {
		p.notef("the list of apps that may join the messaging group keeps its current value")
		s.AllowMessaging = slices.Clone(allowed)
	}
	mounts := len(s.GetTemplate().GetShares())
	if err := p.keepRestrictions(st, g.GetMeta(), s.GetTemplate()); err != nil {
		return err
	}
	if len(s.GetTemplate().GetShares()) < mounts {
		p.notef("the app is stopped, because it would write to its temporary layer instead of a removed share mount")
		g.Desired = desiredStopped
	}
	return nil
}

func (p *plan) keepShareRestrictions(s *argonv1.MachineSpec, current []*argonv1.ShareMount) {
	sameShare := func(a, b *argonv1.ShareMount) bool { return a.GetName() == b.GetName() }
	s.Shares = dropWithdrawn(p, "share mounts", s.GetShares(), current, sameShare)
	for _, saved := range s.GetShares() {
		writable := func(now *argonv1.ShareMount) bool { return sameShare(saved, now) && !now.GetReadOnly() }
		if !saved.GetReadOnly() && !slices.ContainsFunc(current, writable) {
			p.notef("share %s stays read-only", saved.GetName())
			saved.ReadOnly = true
		}
	}
}

func (p *plan) keepContainerRestrictions(c, now *argonv1.Container) {
	c.Devices = dropWithdrawn(p, "devices", c.GetDevices(), now.GetDevices(), equalMessages)
	c.Capabilities = dropWithdrawn(p, "capabilities", c.GetCapabilities(), now.GetCapabilities(), equalStrings)

	saved := proto.CloneOf(c)
	c.Export, c.Sysctls, c.MessagingGroup = now.GetExport(), now.GetSysctls(), now.GetMessagingGroup()
	c.ReadOnly = c.GetReadOnly() || now.GetReadOnly()
	c.NoNewPrivileges = c.GetNoNewPrivileges() || now.GetNoNewPrivileges()
	for _, name := range now.GetDropCapabilities() {
		if !slices.Contains(c.GetDropCapabilities(), name) {
			c.DropCapabilities = append(c.DropCapabilities, name)
		}
	}
	if !proto.Equal(saved, c) {
		p.notef("the %s keeps its current security and access settings, which differ from the backup", p.to.GetKind())
	}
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
