package catalog

import (
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file says what records are linked to: the questions that a state answers
// without going through all records. Each kind's links are functions of one record.

// What a link leads to.
func toName(name string) string                  { return "name/" + name }
func toServer(id string) string                  { return "server/" + id }
func toVolume(id string) string                  { return "volume/" + id }
func toImage(id string) string                   { return "image/" + id }
func toMachine(id string) string                 { return "machine/" + id }
func toCheckpoint(id string) string              { return "checkpoint/" + id }
func toOrigin(serverID string) string            { return "origin/" + serverID }
func toLast(serverID string) string              { return "last/" + serverID }
func toNetwork(id string) string                 { return "network/" + id }
func toApp(id string) string                     { return "app/" + id }
func toAlike(word string) string                 { return "app/" + word } // in place of a program's id
func toSecret(name string) string                { return "secret/" + name }
func toOnly(serverID string) string              { return "only/" + serverID }
func toMembers(networkID string) string          { return "members/" + networkID } // of machines only
func toMAC(mac string) string                    { return "mac/" + mac }
func toAddress(networkID, address string) string { return "address/" + networkID + "/" + address }
func toZone(zone string) string                  { return "zone/" + zone }
func toPort(port uint32) string                  { return "port/" + strconv.FormatUint(uint64(port), 10) }

// What leads to nothing, but is true of few at a time.
const (
	moving       = "moving"
	migrating    = "migrating"
	unsettled    = "unsettled"
	lowPriority  = "low-priority"
	toBeScrubbed = "to-be-scrubbed"
	everywhere   = "everywhere"
	published    = "published"
	seated       = "seated"
	ofNIC        = "of-card"
	anyApp       = "app" // but this: of all programs
)

func serverLinks(s *argonv1.Server) []string {
	links := []string{toName(s.GetMeta().GetName()), toZone(s.GetZone())}
	if hasSeat(s) {
		links = append(links, seated)
	}
	return links
}

// hasSeat reports whether a server votes, or learns to.
func hasSeat(s *argonv1.Server) bool {
	return s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER || s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_LEARNER
}

func imageLinks(i *argonv1.Image) []string {
	links := []string{toName(i.GetMeta().GetName())}
	for _, c := range i.GetCopies() {
		links = append(links, toServer(c.GetServerId()))
	}
	if slices.ContainsFunc(i.GetCopies(), (*argonv1.ImageCopy).GetMoving) {
		links = append(links, moving)
	}
	return links
}

func volumeLinks(v *argonv1.Volume) []string {
	links := []string{toName(v.GetMeta().GetName())}
	for _, r := range v.GetReplicas() {
		links = append(links, toServer(r.GetServerId()))
	}
	if a := v.GetAttachment(); a != nil {
		links = append(links, toServer(a.GetServerId()))
	}
	if b := v.GetBase(); b.GetImageId() != "" {
		links = append(links, toImage(b.GetImageId()))
	} else if b.GetVolumeId() != "" {
		links = append(links, toVolume(b.GetVolumeId()))
	}
	switch {
	case slices.ContainsFunc(v.GetReplicas(), (*argonv1.Replica).GetMoving):
		links = append(links, moving)
	case slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetState() != argonv1.ReplicaState_REPLICA_STATE_IN_SYNC }):
		links = append(links, unsettled)
	}
	if v.GetScrub().GetRequested() > v.GetScrub().GetFinished() {
		links = append(links, toBeScrubbed)
	}
	return links
}

func machineLinks(m *argonv1.Machine) []string {
	links := []string{toName(m.GetMeta().GetName())}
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
		for _, address := range n.GetAddresses() {
			links = append(links, toAddress(n.GetNetworkId(), address))
		}
	}
	if id := m.GetRun().GetResume().GetCheckpointId(); id != "" {
		links = append(links, toCheckpoint(id))
	}
	if id := m.GetInstanceOf().GetAppId(); id != "" {
		links = append(links, toApp(id), toOnly(m.GetInstanceOf().GetServerId()))
	}
	links = append(links, usedSecrets(m.GetSpec())...)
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
	if word := m.GetSpec().GetAntiAffinity(); word != "" {
		links = append(links, toAlike("anti-affinity/"+word))
	}
	if word := m.GetSpec().GetAffinity(); word != "" {
		links = append(links, toAlike("affinity/"+word))
	}
	if id := m.GetAssignment().GetLastServerId(); id != "" {
		links = append(links, toLast(id))
	}
	return links
}

func networkLinks(n *argonv1.Network) []string {
	links := []string{toName(n.GetMeta().GetName())}
	if n.GetSpec().GetBridged().GetNic() {
		links = append(links, ofNIC)
	}
	return links
}

func addressLinks(a *argonv1.FloatingIP) []string {
	return []string{toName(a.GetMeta().GetName()), toNetwork(a.GetSpec().GetNetworkId()), toMachine(a.GetSpec().GetTo().GetMachineId())}
}

func appLinks(g *argonv1.App) []string {
	links := []string{anyApp, toName(g.GetMeta().GetName()), toImage(g.GetSpec().GetTemplate().GetContainer().GetImageId())}
	if g.GetSpec().GetEverywhere() {
		links = append(links, everywhere)
	}
	return append(links, usedSecrets(g.GetSpec().GetTemplate())...)
}

func secretLinks(s *argonv1.Secret) []string { return []string{toName(s.GetMeta().GetName())} }

// usedSecrets lead to the secrets that a machine, or a copy of a program, has, each once.
func usedSecrets(s *argonv1.MachineSpec) (links []string) {
	for _, use := range s.GetContainer().GetSecrets() {
		if link := toSecret(use.GetName()); !slices.Contains(links, link) {
			links = append(links, link)
		}
	}
	return links
}

func firewallLinks(r *argonv1.FirewallRule) []string {
	return []string{toName(r.GetMeta().GetName()), toNetwork(r.GetSpec().GetNetworkId())}
}

func checkpointLinks(c *argonv1.Checkpoint) []string {
	links := []string{toName(c.GetMeta().GetName()), toMachine(c.GetMachineId())}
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

// MachinesOn are the machines that a server runs, or is to run: those placed there,
// and those on their way there.
func (st *State) MachinesOn(serverID string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toServer(serverID))
}

// MachinesOf are the machines that a volume is a disk of.
func (st *State) MachinesOf(volumeID string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toVolume(volumeID))
}

// CopiesOf are the copies of a program.
func (st *State) CopiesOf(appID string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toApp(appID))
}

// MachinesAlike are the copies of a program, by its id, or the machines that are "anti-affinity/WORD" or
// "affinity/WORD".
func (st *State) MachinesAlike(key string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toApp(key))
}

// CopiesOnlyFor are the copies of programs that may run on one server only.
func (st *State) CopiesOnlyFor(serverID string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toOnly(serverID))
}

// AppsFrom are the programs whose copies run what an image holds.
func (st *State) AppsFrom(imageID string) iter.Seq[*argonv1.App] {
	return st.Apps.Linked(toImage(imageID))
}

// AppsWith are the programs that use a secret of this name.
func (st *State) AppsWith(secret string) iter.Seq[*argonv1.App] {
	return st.Apps.Linked(toSecret(secret))
}

// MachinesWith are the machines, and the copies of programs, that do.
func (st *State) MachinesWith(secret string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toSecret(secret))
}

// AppsEverywhere are those that have a copy on each server.
func (st *State) AppsEverywhere() iter.Seq[*argonv1.App] {
	return st.Apps.Linked(everywhere)
}

// MachinesLastOn are the machines at rest that a server ran last.
func (st *State) MachinesLastOn(serverID string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toLast(serverID))
}

// MachinesFrom are the machines that were told to leave a server, and have not
// arrived elsewhere yet.
func (st *State) MachinesFrom(serverID string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toOrigin(serverID))
}

// MachinesMoving are the machines that were told to leave any server, likewise.
func (st *State) MachinesMoving() iter.Seq[*argonv1.Machine] { return st.Machines.Linked(moving) }

// MachinesMigrating are the machines that go to another server while they run.
func (st *State) MachinesMigrating() iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(migrating)
}

// AnyOfLowPriority reports whether there are machines that others come before.
func (st *State) AnyOfLowPriority() bool {
	for range st.Machines.Linked(lowPriority) {
		return true
	}
	return false
}

// MachinesToResume are the machines that are to go on from a checkpoint.
func (st *State) MachinesToResume(checkpointID string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toCheckpoint(checkpointID))
}

// MachinesWithMAC are the machines with a network card of that hardware address.
func (st *State) MachinesWithMAC(mac string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toMAC(mac))
}

// MachinesIn are the machines with an interface in a network.
func (st *State) MachinesIn(networkID string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toMembers(networkID))
}

// RulesFor are the firewall's rules for the machines in a network.
func (st *State) RulesFor(networkID string) iter.Seq[*argonv1.FirewallRule] {
	return st.Firewall.Linked(toNetwork(networkID))
}

// MachinesWithAddress are the machines that have an address of a network: one at most.
func (st *State) MachinesWithAddress(networkID, address string) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toAddress(networkID, address))
}

// AddressesTo are the addresses outside that lead to a machine.
func (st *State) AddressesTo(machineID string) iter.Seq[*argonv1.FloatingIP] {
	return st.FloatingIPs.Linked(toMachine(machineID))
}

// AddressesIn are the addresses of a network outside that lead to machines.
func (st *State) AddressesIn(networkID string) iter.Seq[*argonv1.FloatingIP] {
	return st.FloatingIPs.Linked(toNetwork(networkID))
}

// MachinesAt are the machines that a port of the cluster is published for.
func (st *State) MachinesAt(port uint32) iter.Seq[*argonv1.Machine] {
	return st.Machines.Linked(toPort(port))
}

// MachinesPublished are those with published ports.
func (st *State) MachinesPublished() iter.Seq[*argonv1.Machine] { return st.Machines.Linked(published) }

// VolumesOn are the volumes that a server has a replica of, in whatever state, or has
// attached.
func (st *State) VolumesOn(serverID string) iter.Seq[*argonv1.Volume] {
	return st.Volumes.Linked(toServer(serverID))
}

// VolumesMoving are the volumes of which a replica is being replaced by one elsewhere, so that
// servers are evenly full.
func (st *State) VolumesMoving() iter.Seq[*argonv1.Volume] { return st.Volumes.Linked(moving) }

// ImagesMoving are those of which a copy is on its way to another server.
func (st *State) ImagesMoving() iter.Seq[*argonv1.Image] { return st.Images.Linked(moving) }

// VolumesUnsettled are the other ones with replicas that are not in sync, or are being deleted.
func (st *State) VolumesUnsettled() iter.Seq[*argonv1.Volume] { return st.Volumes.Linked(unsettled) }

// VolumesToScrub are the volumes of which a scrub is wanted, or under way.
func (st *State) VolumesToScrub() iter.Seq[*argonv1.Volume] { return st.Volumes.Linked(toBeScrubbed) }

// ClonesOfVolume are the volumes that read from a snapshot of another one.
func (st *State) ClonesOfVolume(volumeID string) iter.Seq[*argonv1.Volume] {
	return st.Volumes.Linked(toVolume(volumeID))
}

// ClonesOfImage are the volumes that read from an image.
func (st *State) ClonesOfImage(imageID string) iter.Seq[*argonv1.Volume] {
	return st.Volumes.Linked(toImage(imageID))
}

// ImagesOn are the images that a server has a copy of, or fetches.
func (st *State) ImagesOn(serverID string) iter.Seq[*argonv1.Image] {
	return st.Images.Linked(toServer(serverID))
}

// CheckpointsOf are a machine's checkpoints.
func (st *State) CheckpointsOf(machineID string) iter.Seq[*argonv1.Checkpoint] {
	return st.Checkpoints.Linked(toMachine(machineID))
}

// CheckpointsWith are the checkpoints that consist of a volume's snapshot, or whose
// memory is on it.
func (st *State) CheckpointsWith(volumeID string) iter.Seq[*argonv1.Checkpoint] {
	return st.Checkpoints.Linked(toVolume(volumeID))
}

// CheckpointsOn are the checkpoints that a server takes, or has taken.
func (st *State) CheckpointsOn(serverID string) iter.Seq[*argonv1.Checkpoint] {
	return st.Checkpoints.Linked(toServer(serverID))
}

// Voters are the servers that vote, by id.
func (st *State) Voters() (list []*argonv1.Server) {
	for s := range st.Servers.Linked(seated) {
		if s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER {
			list = append(list, s)
		}
	}
	return list
}

// ServersIn are the servers of a zone; those without one have the zone "".
func (st *State) ServersIn(zone string) iter.Seq[*argonv1.Server] {
	return st.Servers.Linked(toZone(zone))
}

// NamedFrom are the records with a name, from one on, in the order of their names.
func NamedFrom[T any](r *Records[T], name string) iter.Seq[T] {
	return func(yield func(T) bool) {
		r.links.Ascend(toName(name), func(key string, v T) bool { return strings.HasPrefix(key, toName("")) && yield(v) })
	}
}

// Named is the record of a name; nil if there is none.
func Named[T any](r *Records[T], name string) T {
	for v := range r.Linked(toName(name)) {
		return v
	}
	var none T
	return none
}
