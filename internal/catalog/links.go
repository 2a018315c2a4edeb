package catalog

import (
	"iter"
	"maps"
	"slices"
	"strconv"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file defines links, the secondary indexes that let a State answer queries without scanning
// all records. A record's links are a function of that record alone.

// These functions build the keys of the secondary indexes, which are called links.
func toName(project, name string) string         { return "name/" + project + "/" + name }
func toServer(id string) string                  { return "server/" + id }
func toVolume(id string) string                  { return "volume/" + id }
func toImage(id string) string                   { return "image/" + id }
func toMachine(id string) string                 { return "machine/" + id }
func toCheckpoint(id string) string              { return "checkpoint/" + id }
func toOrigin(serverID string) string            { return "origin/" + serverID }
func toLast(serverID string) string              { return "last/" + serverID }
func toFailoverTarget(serverID string) string    { return "failover-target/" + serverID }
func toStandby(serverID string) string           { return "standby/" + serverID }
func toFormerStandby(serverID string) string     { return "former-standby/" + serverID }
func toNetwork(id string) string                 { return "network/" + id }
func toApp(id string) string                     { return "app/" + id }
func toAffinityGroup(word string) string         { return "app/" + word } // deliberately the same prefix as toApp
func toStore(name string) string                 { return "store/" + name }
func toBoundServer(serverID string) string       { return "only/" + serverID }
func toMembers(networkID string) string          { return "members/" + networkID } // machines only
func toMAC(mac string) string                    { return "mac/" + mac }
func toAddress(networkID, address string) string { return "address/" + networkID + "/" + address }
func toStartOrder(project string) string         { return "start-order/" + project }
func toApps(project string) string               { return "apps/" + project }
func toPort(port uint32) string                  { return "port/" + strconv.FormatUint(uint64(port), 10) }

// Most index keys identify another record that the indexed record refers to. These keys instead
// flag a condition that usually holds for few records, so that those records can be found without a
// scan.
const (
	moving         = "moving"
	migrating      = "migrating"
	unsettled      = "unsettled"
	lowPriority    = "low-priority"
	toBeScrubbed   = "to-be-scrubbed"
	everywhere     = "everywhere"
	published      = "published"
	linkEtcdMember = "seated"
	ofNIC          = "of-card"
	anyStore       = "store"
	anyRoute       = "route" // routes and domains
)

func serverLinks(s *argonv1.Server) []string {
	links := []string{nameLink(s.GetMeta())}
	if record.IsEtcdMember(s) {
		links = append(links, linkEtcdMember)
	}
	return links
}

func imageLinks(i *catalogv1.Image) []string {
	links := []string{nameLink(i.GetMeta())}
	for _, c := range i.GetCopies() {
		links = append(links, toServer(c.GetServerId()))
	}
	if slices.ContainsFunc(i.GetCopies(), (*argonv1.ImageCopy).GetMoving) {
		links = append(links, moving)
	}
	return links
}

func volumeLinks(v *catalogv1.Volume) []string {
	links := []string{nameLink(v.GetMeta())}
	for _, r := range v.GetReplicas() {
		links = append(links, toServer(r.GetServerId()))
	}
	if a := v.GetAttachment(); a != nil {
		links = append(links, toServer(a.GetServerId()))
	}
	if id := v.GetMaintenanceServerId(); id != "" {
		links = append(links, toServer(id))
	}
	if name := v.GetMove().GetStore(); name != "" {
		links = append(links, toStore(name))
	}
	if name := v.GetStoreName(); name != "" {
		links = append(links, toStore(name))
	}
	for _, i := range v.GetRbdImages() {
		links = append(links, toStore(i.GetStore()))
	}
	if b := v.GetBase(); b.GetImageId() != "" {
		links = append(links, toImage(b.GetImageId()))
	} else if b.GetVolumeId() != "" {
		links = append(links, toVolume(b.GetVolumeId()))
	}
	switch {
	case slices.ContainsFunc(v.GetReplicas(), (*argonv1.Replica).GetMoving):
		links = append(links, moving)
	case slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return !record.InSync(r) }):
		links = append(links, unsettled)
	}
	if record.ScrubPending(v) {
		links = append(links, toBeScrubbed)
	}
	return links
}

func machineLinks(m *catalogv1.Machine) []string {
	links := []string{nameLink(m.GetMeta())}
	for _, id := range m.GetSpec().GetVolumeIds() {
		links = append(links, toVolume(id))
	}
	for _, id := range []string{m.GetAssignment().GetServerId(), m.GetAssignment().GetMigration().GetToServerId()} {
		if id != "" {
			links = append(links, toServer(id))
		}
	}
	if len(m.GetSpec().GetPorts()) > 0 {
		links = append(links, published)
	}
	for _, p := range m.GetSpec().GetPorts() {
		links = append(links, toPort(p.GetClusterPort()))
	}
	for _, n := range m.GetSpec().GetNetworks() {
		if n.GetMac() != "" {
			links = append(links, toMAC(n.GetMac()))
		}
		if id := n.GetNetworkId(); id != "" && !slices.Contains(links, toMembers(id)) {
			links = append(links, toMembers(id))
		}
		if record.HasExtraAddresses(n) {
			links = append(links, toExtraAddresses(n.GetNetworkId()))
		}
		for _, address := range n.GetAddresses() {
			links = append(links, toAddress(n.GetNetworkId(), address))
		}
	}
	if id := m.GetSpec().GetContainer().GetImageId(); id != "" {
		links = append(links, toImage(id))
	}
	if id := m.GetRun().GetResume().GetCheckpointId(); id != "" {
		links = append(links, toCheckpoint(id))
	}
	if id := m.GetInstanceOf().GetAppId(); id != "" {
		links = append(links, toApp(id), toBoundServer(m.GetInstanceOf().GetServerId()))
	}
	if id := m.GetAssignment().GetMove().GetFromServerId(); id != "" {
		links = append(links, toOrigin(id))
	}
	if m.GetAssignment().GetMove() != nil {
		links = append(links, moving)
	}
	if m.GetAssignment().GetMigration() != nil {
		links = append(links, migrating)
	}
	if m.GetSpec().GetPriority() == argonv1.Priority_PRIORITY_LOW {
		links = append(links, lowPriority)
	}
	if m.GetSpec().GetStartOrder() != 0 {
		links = append(links, toStartOrder(m.GetMeta().GetProject()))
	}
	if word := record.AntiAffinityGroup(m); word != "" {
		links = append(links, toAffinityGroup("anti-affinity/"+word))
	}
	if word := record.AffinityGroup(m); word != "" {
		links = append(links, toAffinityGroup("affinity/"+word))
	}
	if id := m.GetAssignment().GetLastServerId(); id != "" {
		links = append(links, toLast(id))
	}
	if id := m.GetFailoverTarget().GetServerId(); id != "" {
		links = append(links, toFailoverTarget(id))
	}
	if id := record.StandbyServer(m); id != "" {
		links = append(links, toStandby(id))
	}
	if id := m.GetAssignment().GetUnprotected().GetServerId(); id != "" {
		links = append(links, toFormerStandby(id))
	}
	return links
}

func networkLinks(n *catalogv1.Network) []string {
	links := []string{nameLink(n.GetMeta())}
	if n.GetSpec().GetBridged().GetNic() {
		links = append(links, ofNIC)
	}
	return links
}

func floatingIPLinks(a *catalogv1.FloatingIP) []string {
	links := []string{nameLink(a.GetMeta()), toNetwork(a.GetSpec().GetNetworkId()), toMachine(a.GetSpec().GetTo().GetMachineId())}
	for _, r := range a.GetPendingReleases() {
		if link := toServer(r.GetServerId()); !slices.Contains(links, link) {
			links = append(links, link)
		}
	}
	if len(a.GetPendingReleases()) > 0 || a.GetRemoving() {
		links = append(links, unsettled)
	}
	return links
}

func appLinks(app *catalogv1.App) []string {
	links := []string{
		toApps(app.GetMeta().GetProject()), nameLink(app.GetMeta()), toImage(app.GetSpec().GetTemplate().GetContainer().GetImageId()),
	}
	for _, id := range RevisionImages(app) {
		links = append(links, toRevisionImage(id))
	}
	if v := app.GetSubvolume(); v != nil {
		links = append(links, toStore(v.GetStore()))
	}
	if id := app.GetFailedUpdate().GetServerId(); id != "" {
		links = append(links, toServer(id))
	}
	for _, d := range app.GetSpec().GetDependsOn() {
		links = append(links, toDependency(app.GetMeta().GetProject(), d.GetApp()))
	}
	links = append(links, templateLinks(app.GetSpec().GetTemplate())...)
	if app.GetSpec().GetEverywhere() {
		links = append(links, everywhere)
	}
	return links
}

func nameLink(meta *argonv1.Meta) string { return toName(meta.GetProject(), meta.GetName()) }

// nameLinks returns the links of a record that is indexed only by its name. A record of a
// cluster-wide kind is indexed cluster-wide even if it refers to a project, as a task does.
func nameLinks[T record.Named](r T) []string { return []string{toName("", r.GetMeta().GetName())} }

func secretLinks(s *catalogv1.Secret) []string { return []string{nameLink(s.GetMeta())} }

func storeLinks(s *catalogv1.Store) []string { return []string{anyStore, nameLink(s.GetMeta())} }

func firewallLinks(r *catalogv1.FirewallRule) []string {
	return []string{nameLink(r.GetMeta()), toNetwork(r.GetSpec().GetNetworkId())}
}

func checkpointLinks(c *catalogv1.Checkpoint) []string {
	links := []string{nameLink(c.GetMeta()), toMachine(c.GetMachineId())}
	if c.GetServerId() != "" {
		links = append(links, toServer(c.GetServerId()))
	}
	if c.GetMemoryVolumeId() != "" {
		links = append(links, toVolume(c.GetMemoryVolumeId()))
	}
	for _, id := range slices.Sorted(maps.Keys(c.GetSnapshots())) {
		links = append(links, toVolume(id))
	}
	return links
}

// MachinesOn yields the machines that are assigned or migrating to a server.
func (st *State) MachinesOn(serverID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toServer(serverID))
}

// MachinesWithStartOrder yields the machines of a project that have a start order.
func (st *State) MachinesWithStartOrder(project string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toStartOrder(project))
}

// MachinesOf yields the machines that use a volume as a disk.
func (st *State) MachinesOf(volumeID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toVolume(volumeID))
}

// InstancesOf yields the instances of an app.
func (st *State) InstancesOf(appID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toApp(appID))
}

// MachinesInGroup yields the machines in a placement group. key is an app ID, "anti-affinity/NAME"
// or "affinity/NAME".
func (st *State) MachinesInGroup(key string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toApp(key))
}

// InstancesBoundTo yields the app instances that may run only on the given server.
func (st *State) InstancesBoundTo(serverID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toBoundServer(serverID))
}

// AppsFrom yields the apps that run an image.
func (st *State) AppsFrom(imageID string) iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(toImage(imageID))
}

// AppsWith yields the apps that use the named secret.
func (st *State) AppsWith(secret string) iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(toReferenced(st.project, schema.Reference{Kind: KindSecret, Name: secret}))
}

// MachinesWith yields the machines and app instances that use the named secret.
func (st *State) MachinesWith(secret string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toReferenced(st.project, schema.Reference{Kind: KindSecret, Name: secret}))
}

// AppsEverywhere yields the apps that run one instance on every server.
func (st *State) AppsEverywhere() iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(everywhere)
}

// MachinesFailingOverTo yields the workloads whose failover target is a server.
func (st *State) MachinesFailingOverTo(serverID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toFailoverTarget(serverID))
}

// MachinesWithStandbyOn yields the machines that have their standby on a server.
func (st *State) MachinesWithStandbyOn(serverID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toStandby(serverID))
}

// MachinesUnprotectedBy yields the machines whose Unprotected names a server. They may have a new standby.
func (st *State) MachinesUnprotectedBy(serverID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toFormerStandby(serverID))
}

// MachinesFrom yields the machines that are moving off a server and have not yet arrived elsewhere.
func (st *State) MachinesFrom(serverID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toOrigin(serverID))
}

// MachinesMoving is like MachinesFrom, for all servers.
func (st *State) MachinesMoving() iter.Seq[*catalogv1.Machine] { return st.Machines.Linked(moving) }

// MachinesMigrating yields the machines that are being live-migrated.
func (st *State) MachinesMigrating() iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(migrating)
}

// AnyOfLowPriority reports whether any machine has low priority.
func (st *State) AnyOfLowPriority() bool {
	for range st.Machines.Linked(lowPriority) {
		return true
	}
	return false
}

// MachinesToResume yields the machines that are waiting to resume from a checkpoint.
func (st *State) MachinesToResume(checkpointID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toCheckpoint(checkpointID))
}

// MachinesWithMAC yields the machines that have a NIC with the given MAC address.
func (st *State) MachinesWithMAC(mac string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toMAC(mac))
}

// MachinesIn yields the machines that have an interface in a network.
func (st *State) MachinesIn(networkID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toMembers(networkID))
}

// RulesFor yields the firewall rules for the machines in a network.
func (st *State) RulesFor(networkID string) iter.Seq[*catalogv1.FirewallRule] {
	return st.Firewall.Linked(toNetwork(networkID))
}

// MachinesWithExtraAddresses yields the machines whose NIC in a network may use addresses besides
// its assigned ones.
func (st *State) MachinesWithExtraAddresses(networkID string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toExtraAddresses(networkID))
}

func toExtraAddresses(networkID string) string { return toAddress(networkID, "extra") }

// MachinesWithAddress yields the machine, if any, that has the given address in a network.
func (st *State) MachinesWithAddress(networkID, address string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toAddress(networkID, address))
}

// FloatingIPsOf yields the floating IPs that are assigned to a machine.
func (st *State) FloatingIPsOf(machineID string) iter.Seq[*catalogv1.FloatingIP] {
	return st.FloatingIPs.Linked(toMachine(machineID))
}

// FloatingIPsLeaving yields the floating IPs that a server must release.
func (st *State) FloatingIPsLeaving(serverID string) iter.Seq[*catalogv1.FloatingIP] {
	return st.FloatingIPs.Linked(toServer(serverID))
}

// FloatingIPsUnsettled yields the floating IPs that have a pending release or are being removed.
func (st *State) FloatingIPsUnsettled() iter.Seq[*catalogv1.FloatingIP] {
	return st.FloatingIPs.Linked(unsettled)
}

// FloatingIPsIn yields the floating IPs in an external network.
func (st *State) FloatingIPsIn(networkID string) iter.Seq[*catalogv1.FloatingIP] {
	return st.FloatingIPs.Linked(toNetwork(networkID))
}

// MachinesAt yields the machines that publish the given cluster port.
func (st *State) MachinesAt(port uint32) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toPort(port))
}

// MachinesSharing yields the machines and app instances that have access to the named share.
func (st *State) MachinesSharing(name string) iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(toReferenced(st.project, schema.Reference{Kind: KindShare, Name: name}))
}

// SharesIn yields the shares in the named store. It does not cover the built-in stores.
func (st *State) SharesIn(store string) iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(toStore(store))
}

// AppsSharing yields the apps that mount the named share.
func (st *State) AppsSharing(name string) iter.Seq[*catalogv1.App] {
	return st.Apps.Linked(toReferenced(st.project, schema.Reference{Kind: KindShare, Name: name}))
}

// MachinesPublished yields the machines that have published ports.
func (st *State) MachinesPublished() iter.Seq[*catalogv1.Machine] {
	return st.Machines.Linked(published)
}

// VolumesOn yields the volumes that are attached to a server or have a replica on it, in any state.
// It also yields the volumes whose RBD images the server maintains.
func (st *State) VolumesOn(serverID string) iter.Seq[*catalogv1.Volume] {
	return st.Volumes.Linked(toServer(serverID))
}

// VolumesIn yields the volumes that have data in the named store. It does not cover the built-in stores.
func (st *State) VolumesIn(store string) iter.Seq[*catalogv1.Volume] {
	return st.Volumes.Linked(toStore(store))
}

// VolumesMoving yields the volumes that have a replica being moved for rebalancing.
func (st *State) VolumesMoving() iter.Seq[*catalogv1.Volume] { return st.Volumes.Linked(moving) }

// ImagesMoving yields the images that have a copy being moved to another server.
func (st *State) ImagesMoving() iter.Seq[*catalogv1.Image] { return st.Images.Linked(moving) }

// VolumesUnsettled yields the volumes that have a replica that is out of sync or being deleted. It
// excludes the volumes that VolumesMoving yields.
func (st *State) VolumesUnsettled() iter.Seq[*catalogv1.Volume] { return st.Volumes.Linked(unsettled) }

// VolumesToScrub yields the volumes with a scrub requested or in progress.
func (st *State) VolumesToScrub() iter.Seq[*catalogv1.Volume] { return st.Volumes.Linked(toBeScrubbed) }

// ClonesOfVolume yields the volumes that are based on a snapshot of the given volume.
func (st *State) ClonesOfVolume(volumeID string) iter.Seq[*catalogv1.Volume] {
	return st.Volumes.Linked(toVolume(volumeID))
}

// ClonesOfImage yields the volumes that are based on an image.
func (st *State) ClonesOfImage(imageID string) iter.Seq[*catalogv1.Volume] {
	return st.Volumes.Linked(toImage(imageID))
}

// ImagesOn yields the images that a server has or is fetching.
func (st *State) ImagesOn(serverID string) iter.Seq[*catalogv1.Image] {
	return st.Images.Linked(toServer(serverID))
}

// CheckpointsOf yields a machine's checkpoints.
func (st *State) CheckpointsOf(machineID string) iter.Seq[*catalogv1.Checkpoint] {
	return st.Checkpoints.Linked(toMachine(machineID))
}

// CheckpointsWith yields the checkpoints that use a volume, either through a snapshot of it or to
// store the guest's memory.
func (st *State) CheckpointsWith(volumeID string) iter.Seq[*catalogv1.Checkpoint] {
	return st.Checkpoints.Linked(toVolume(volumeID))
}

// CheckpointsOn yields the checkpoints that a server is taking or has taken.
func (st *State) CheckpointsOn(serverID string) iter.Seq[*catalogv1.Checkpoint] {
	return st.Checkpoints.Linked(toServer(serverID))
}

// Voters returns the voting servers in ID order.
func (st *State) Voters() (list []*argonv1.Server) {
	for s := range st.Servers.Linked(linkEtcdMember) {
		if s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER {
			list = append(list, s)
		}
	}
	return list
}

func backupJobLinks(j *argonv1.BackupJob) []string {
	if j.GetState() != record.JobRunning {
		return nameLinks(j)
	}
	return append(nameLinks(j), toServer(j.GetServerId()))
}

// BackupJobsOn yields the running backup jobs that are assigned to a server.
func (st *State) BackupJobsOn(serverID string) iter.Seq[*argonv1.BackupJob] {
	return st.BackupJobs.Linked(toServer(serverID))
}
