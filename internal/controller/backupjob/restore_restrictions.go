package backupjob

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// keepRestrictions keeps a restore in place from granting access that the replaced workload lacks.
func (p *plan) keepRestrictions(s *argonv1.MachineSpec) error {
	current := proto.CloneOf(p.old.Spec())
	if current == nil {
		return nil
	}
	if c := s.GetContainer(); c != nil && c.GetHostNetwork() != current.GetContainer().GetHostNetwork() {
		p.notef("the app keeps its current networks and ports, because its use of the host network has changed since the backup")
		c.HostNetwork, s.Networks, s.Ports = !c.GetHostNetwork(), current.GetNetworks(), current.GetPorts()
	}
	if p.options.GetNetwork() == "" && networks.JoinsNetwork(current, s) {
		if p.definition.GetCheckpoint() != nil {
			return resource.Errorf(resource.ReasonUnsuitable,
				"machine %s has left a network since the backup: join that network, or use --discard-memory",
				p.to.GetName())
		}
		p.notef("the workload keeps its current NICs, because it has left a network since the backup")
		s.Networks = current.GetNetworks()
	}
	if networks.KeepAntiSpoofing(s.GetNetworks(), current.GetNetworks()) {
		p.notef("the NICs keep their current anti-spoofing settings and VLANs")
	}
	s.Ports = dropWithdrawn(p, "published ports", s.GetPorts(), current.GetPorts(), equalMessages)
	s.DevicePools = dropWithdrawn(p, "device pools", s.GetDevicePools(), current.GetDevicePools(), equalStrings)
	p.keepShareRestrictions(s, current.GetShares())
	if c := s.GetContainer(); c != nil {
		p.keepContainerRestrictions(c, current.GetContainer())
	}
	return nil
}

// keepAppRestrictions is like keepRestrictions, and also covers the settings outside an app's template.
func (p *plan) keepAppRestrictions(app *catalogv1.App) error {
	if p.old.App == nil {
		return nil
	}
	s, current := app.GetSpec(), proto.CloneOf(p.old.App.GetSpec())
	if !slices.Equal(s.GetAllowMessaging(), current.GetAllowMessaging()) {
		p.notef("the list of apps that may join the messaging group keeps its current value")
		s.AllowMessaging = current.GetAllowMessaging()
	}
	if !appplan.SamePlacement(s, current) || !proto.Equal(s.GetBackupHooks(), current.GetBackupHooks()) {
		p.notef("the app keeps its current placement constraints and backup hooks")
		s.Zone, s.ServerLabels, s.BackupHooks = current.GetZone(), current.GetServerLabels(), current.GetBackupHooks()
	}
	for _, mount := range s.GetVolumes() {
		if !mount.GetReadOnly() && isNowReadOnly(mount, current.GetVolumes()) {
			p.notef("volume %s stays read-only at %s", mount.GetName(), mount.GetPath())
			mount.ReadOnly = true
		}
	}
	return p.keepRestrictions(s.GetTemplate())
}

// stopIfMountDropped stops a restored app that lacks one of the saved share mounts.
func (p *plan) stopIfMountDropped(saved, app *catalogv1.App) {
	mounted := map[string]bool{}
	for _, m := range app.GetSpec().GetTemplate().GetShares() {
		mounted[m.GetPath()] = true
	}
	for _, m := range app.GetSpec().GetTemplate().GetContainer().GetTmpfs() { // A drill replaces each external share with one.
		mounted[m.GetPath()] = true
	}
	if slices.ContainsFunc(saved.GetSpec().GetTemplate().GetShares(), func(m *argonv1.ShareMount) bool { return !mounted[m.GetPath()] }) {
		p.notef("the app is stopped, because it would write to its temporary layer instead of a removed share mount")
		app.Desired, app.MountDropped = desiredStopped, true
	}
}

// stopIfSharingFiles stops a copy of an app that would write to the same external files as the original.
func (p *plan) stopIfSharingFiles(app *catalogv1.App) {
	if share := writtenExternalShare(app); share != "" && app.GetDesired() == desiredRunning && p.isCopy() {
		p.notef("the app is stopped, because it would write to the original's files in external share %s", share)
		app.Desired = desiredStopped
	}
}

// writtenExternalShare returns the name of an external share that an app can write to, or "".
func writtenExternalShare(app *catalogv1.App) string {
	for _, m := range app.GetSpec().GetTemplate().GetShares() {
		if m.GetExternal() != "" && !m.GetReadOnly() {
			return m.GetExternal()
		}
	}
	return ""
}

// isNowReadOnly reports whether the volume of a saved mount is now read-only at that path, or at all its paths.
func isNowReadOnly(saved *argonv1.AppVolume, current []*argonv1.AppVolume) bool {
	var readOnly, writable bool
	for _, now := range current {
		switch {
		case now.GetName() != saved.GetName():
		case now.GetPath() == saved.GetPath():
			return now.GetReadOnly()
		case now.GetReadOnly():
			readOnly = true
		default:
			writable = true
		}
	}
	return readOnly && !writable
}

func (p *plan) keepShareRestrictions(s *argonv1.MachineSpec, current []*argonv1.ShareMount) {
	sameShare := func(a, b *argonv1.ShareMount) bool {
		return a.GetName() == b.GetName() && a.GetExternal() == b.GetExternal() && a.GetSubPath() == b.GetSubPath()
	}
	s.Shares = dropWithdrawn(p, "share mounts", s.GetShares(), current, sameShare)
	for _, saved := range s.GetShares() {
		writable := func(now *argonv1.ShareMount) bool { return sameShare(saved, now) && !now.GetReadOnly() }
		if !saved.GetReadOnly() && !slices.ContainsFunc(current, writable) {
			p.notef("share %s stays read-only", record.ShareName(saved))
			saved.ReadOnly = true
		}
	}
}

func (p *plan) keepContainerRestrictions(c, now *argonv1.Container) {
	c.Devices = dropWithdrawn(p, "devices", c.GetDevices(), now.GetDevices(), equalMessages)
	c.Capabilities = dropWithdrawn(p, "capabilities", c.GetCapabilities(), now.GetCapabilities(), equalStrings)

	saved := proto.CloneOf(c)
	c.Export, c.Sysctls, c.MessagingGroup = now.GetExport(), now.GetSysctls(), now.GetMessagingGroup()
	c.ApiAccess = c.GetApiAccess() && now.GetApiAccess()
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
