package catalog

import (
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file contains the pure functions that compute a server's scope: the records that are
// relevant to the server. A server that does not store the catalog receives these records and no
// others.
//
// Some small tables are in every scope: the cluster, the servers, the voters' leases, the client
// certificates, the machines with published ports (because every server serves those ports), and
// the networks for which servers must create bridges. A scope also contains the objects that are
// stored or run on the server, the records that those objects depend on, and the leases of the
// other servers involved. A server that serves routes also receives all routes, their targets and their certificates.
//
// A remote machine may share a network with a local machine. The server receives only the identity
// and location of such a remote machine. There may be many of them, and most of their changes are
// irrelevant to the server.

// serverScope is the set of records that are relevant to one server. It excludes the global
// records, which are sent to all servers.
type serverScope struct {
	st       *State
	serverID string
	// version changes whenever this set of records is recomputed.
	version int
	refs    map[Ref]struct{}
	// followed is the subset of refs whose references to other records are followed, so that the
	// server receives those other records too. A change to a record in this subset can therefore
	// alter what the server receives, even if the record's index keys stay the same.
	followed map[Ref]struct{}
	// links holds the secondary index keys that were queried to find the records that are relevant
	// to the server. Any record that is later indexed under one of these keys also becomes
	// relevant.
	links map[string]struct{}
	// networks holds the networks of the server's machines.
	networks map[string]struct{}
}

// computeScope returns the records that a server's partial view must contain. The cost is linear in
// the size of the result. volumeIDs lists
// additional volumes that the server's clients need, wherever they are stored.
func computeScope(st *State, serverID string, volumeIDs []string) serverScope {
	c := serverScope{
		st: st, serverID: serverID,
		refs:     map[Ref]struct{}{{KindServer, serverID}: {}, {KindUsage, serverID}: {}, {KindLease, serverID}: {}},
		followed: map[Ref]struct{}{},
		links:    map[string]struct{}{}, networks: map[string]struct{}{},
	}
	for _, link := range []string{toServer(serverID), toOrigin(serverID), toLast(serverID)} {
		c.links[link] = struct{}{}
		for m := range st.Machines.Linked(link) {
			c.machine(m)
		}
	}
	for _, link := range []string{toFailoverTarget(serverID), toStandby(serverID)} {
		c.links[link] = struct{}{}
		for m := range st.Machines.Linked(link) {
			c.machineImages(m)
		}
	}
	for v := range st.VolumesOn(serverID) {
		c.volume(v.GetMeta().GetId())
	}
	for i := range st.ImagesOn(serverID) {
		c.image(i.GetMeta().GetId())
	}
	for cp := range st.CheckpointsOn(serverID) {
		c.checkpoint(cp)
	}
	for app := range st.AppsFailedOn(serverID) {
		c.add(KindApp, app.GetMeta().GetId())
	}
	for j := range st.BackupJobsOn(serverID) {
		c.add(KindBackupJob, j.GetMeta().GetId())
	}
	for a := range st.FloatingIPsLeaving(serverID) {
		c.add(KindFloatingIP, a.GetMeta().GetId())
	}
	for _, id := range volumeIDs {
		c.volume(id)
	}
	if record.ServesRoutes(st.Servers.Get(serverID)) {
		c.allRoutes()
	}
	return c
}

// add adds a record to the set that the server receives, and reports whether the record was not in
// the set before. The record need not exist in the catalog yet.
func (c serverScope) add(kind, id string) bool {
	_, known := c.refs[Ref{kind, id}]
	c.refs[Ref{kind, id}] = struct{}{}
	return !known && id != ""
}

// addLeases adds the leases of servers that this server interacts with.
func (c serverScope) addLeases(serverIDs ...string) {
	for _, id := range serverIDs {
		c.add(KindLease, id)
	}
}

// image adds an image to the records that the server receives. It also adds the leases of the
// servers from which the image can be fetched.
func (c serverScope) image(id string) {
	if c.add(KindImage, id) {
		for _, from := range c.st.Images.Get(id).GetCopies() {
			c.addLeases(from.GetServerId())
		}
	}
}

// machineImages adds a machine and its images to the records that the server receives.
func (c serverScope) machineImages(m *catalogv1.Machine) {
	c.add(KindMachine, m.GetMeta().GetId())
	c.followed[Ref{KindMachine, m.GetMeta().GetId()}] = struct{}{}
	for _, id := range c.st.ImagesToRun(m) {
		c.image(id)
	}
}

// machine adds a machine, its disks and its checkpoints to the records that the server receives.
// The machine is on that server or is moving to it.
func (c serverScope) machine(m *catalogv1.Machine) {
	id := m.GetMeta().GetId()
	c.machineImages(m)
	c.links[toMachine(id)] = struct{}{}
	a := m.GetAssignment()
	c.addLeases(a.GetServerId(), a.GetMigration().GetToServerId(), a.GetMove().GetFromServerId(), a.GetLastServerId())
	c.addLeases(record.StandbyServer(m))
	if m.GetInstanceOf() == nil {
		c.startOrder(m.GetMeta().GetProject())
	} else {
		c.projectOf(m)
	}
	for _, n := range m.GetSpec().GetNetworks() {
		c.network(n.GetNetworkId())
	}
	for _, volumeID := range m.GetSpec().GetVolumeIds() {
		c.volume(volumeID)
	}
	if m.GetSpec().GetContainer().GetBus() { // a bus has an account for every app of its project
		link := toApps(m.GetMeta().GetProject())
		c.links[link] = struct{}{}
		for app := range c.st.Apps.Linked(link) {
			c.add(KindApp, app.GetMeta().GetId())
		}
	}
	if m.GetSpec().GetContainer().GetExport() != nil {
		c.add(KindApp, m.GetInstanceOf().GetAppId())
	}
	for _, use := range m.GetSpec().GetShares() {
		c.add(KindApp, NamedIn(&c.st.Apps, m.GetMeta().GetProject(), use.GetName()).GetMeta().GetId())
		c.add(KindExternalShare, NamedIn(&c.st.ExternalShares, "", use.GetExternal()).GetMeta().GetId())
	}
	for _, use := range m.GetSpec().GetContainer().GetSecrets() {
		if AssignedTo(m, c.serverID) {
			c.add(KindSecret, NamedIn(&c.st.Secrets, m.GetMeta().GetProject(), use.GetName()).GetMeta().GetId())
		}
	}
	for _, d := range m.GetAssignment().GetActiveHardware().GetDisks() {
		c.volume(d.GetId())
	}
	for cp := range c.st.CheckpointsOf(id) {
		c.checkpoint(cp)
	}
	c.routesTo(m)
	for a := range c.st.FloatingIPsOf(id) {
		c.add(KindFloatingIP, a.GetMeta().GetId())
		c.add(KindNetwork, a.GetSpec().GetNetworkId()) // the network's member machines are not added
	}
	if id := m.GetRun().GetResume().GetCheckpointId(); id != "" {
		c.add(KindCheckpoint, id)
		c.checkpoint(c.st.Checkpoints.Get(id))
	}
}

// projectOf adds the project of an app or an instance, for State.ProjectIdentity.
func (c serverScope) projectOf(r record.Named) {
	if key := r.GetMeta().GetProject(); key != "" {
		c.add(KindProject, c.st.ProjectByKey(key).GetMeta().GetId())
	}
}

// startOrder adds the machines for which a project's other machines may have to wait when they start.
func (c serverScope) startOrder(project string) {
	if _, added := c.links[toStartOrder(project)]; added {
		return
	}
	c.links[toStartOrder(project)] = struct{}{}
	for m := range c.st.MachinesWithStartOrder(project) {
		c.add(KindMachine, m.GetMeta().GetId())
		c.addLeases(m.GetAssignment().GetServerId())
	}
}

// network adds a network and its firewall rules to the records that the server receives. One of the
// server's machines uses the network.
func (c serverScope) network(id string) {
	if id == "" {
		return
	}
	c.add(KindNetwork, id)
	c.links[toNetwork(id)], c.networks[id] = struct{}{}, struct{}{}
	for r := range c.st.RulesFor(id) {
		c.add(KindFirewallRule, r.GetMeta().GetId())
	}
}

// checkpoint adds a checkpoint to the records that the server receives. It also adds the
// checkpoint's machine and volumes, and the lease of the checkpoint's server.
func (c serverScope) checkpoint(cp *catalogv1.Checkpoint) {
	c.add(KindCheckpoint, cp.GetMeta().GetId())
	c.followed[Ref{KindCheckpoint, cp.GetMeta().GetId()}] = struct{}{}
	c.add(KindMachine, cp.GetMachineId())
	c.addLeases(cp.GetServerId())
	c.volume(cp.GetMemoryVolumeId())
	for id := range cp.GetSnapshots() {
		c.volume(id)
	}
}

// volume adds a volume to the records that the server receives. It also adds the volume's base and
// the machines that use the volume.
func (c serverScope) volume(id string) {
	if !c.add(KindVolume, id) {
		return
	}
	c.followed[Ref{KindVolume, id}] = struct{}{}
	c.add(KindVolumeStatus, id)
	c.links[toVolume(id)] = struct{}{}
	for m := range c.st.MachinesOf(id) {
		c.add(KindMachine, m.GetMeta().GetId())
	}
	v := c.st.Volumes.Get(id)
	c.add(KindMachine, v.GetAttachment().GetMachineId())
	c.addLeases(v.GetAttachment().GetServerId(), v.GetAttachment().GetRequestedBy())
	for _, r := range v.GetReplicas() {
		c.addLeases(r.GetServerId())
	}
	c.image(v.GetBase().GetImageId())
	c.volume(v.GetBase().GetVolumeId())
}

// extent is how much of a record a server receives.
type extent int

const (
	extentNone extent = iota
	extentBrief
	// extentRedacted is the record without its private fields.
	extentRedacted
	extentFull
)

// record looks up r in the State from which c was computed. It returns nil if there is no such
// record.
func (c serverScope) record(r Ref) proto.Message {
	if k := kindOf(r); k != nil && c.st != nil {
		return k.record(c.st, r.ID)
	}
	return nil
}

// extent returns how much of a record the server receives. record may be nil.
func (c serverScope) extent(r Ref, record proto.Message) extent {
	switch _, own := c.refs[r]; {
	case record == nil:
		return extentNone
	case !own && r.Kind == KindServer:
		return extentBrief
	case own || isGlobalRecord(c.st, r, record):
		if c.st.hides(c.serverID, record) {
			return extentRedacted
		}
		return extentFull
	}
	if m, is := record.(*catalogv1.Machine); is {
		for _, n := range m.GetSpec().GetNetworks() {
			if _, near := c.networks[n.GetNetworkId()]; near {
				return extentBrief
			}
		}
	}
	return extentNone
}

// briefMachine returns a summary of machine m. A server receives this summary if one of its own
// machines shares a network with m.
func briefMachine(m *catalogv1.Machine) *catalogv1.Machine {
	return &catalogv1.Machine{
		Meta: &argonv1.Meta{
			Id: m.GetMeta().GetId(), Name: m.GetMeta().GetName(), Project: m.GetMeta().GetProject(),
			Labels: m.GetMeta().GetLabels(),
		},
		Spec:       &argonv1.MachineSpec{Networks: m.GetSpec().GetNetworks(), Shares: m.GetSpec().GetShares()},
		Assignment: &catalogv1.Assignment{ServerId: m.GetAssignment().GetServerId()},
		InstanceOf: m.GetInstanceOf(),
		Kind:       m.GetKind(),
	}
}

// checkpoints returns the checkpoints among the records that the server receives. They must be
// rechecked whenever that set of records changes. The server can gain or lose access to a
// checkpoint's private fields even though the checkpoint itself has not changed.
func (c serverScope) checkpoints() map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for r := range c.followed {
		if r.Kind == KindCheckpoint {
			refs[r] = struct{}{}
		}
	}
	return refs
}

// changedNetworkMembers compares the networks that a server used before a change with the networks
// that it uses now. It returns the machines in every network that was added or removed. If afresh
// is true, it also returns the machines in the unchanged networks.
func changedNetworkMembers(before, now serverScope, afresh bool) map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for _, c := range []serverScope{before, now} {
		for id := range c.networks {
			_, had := before.networks[id]
			if _, has := now.networks[id]; had && has && !afresh {
				continue
			}
			for m := range c.st.MachinesIn(id) {
				refs[Ref{KindMachine, m.GetMeta().GetId()}] = struct{}{}
			}
		}
	}
	return refs
}

// structuralChanges returns the changes that may alter which records the server receives. It omits
// a changed record if that record's references to other records are unchanged.
func (c serverScope) structuralChanges(st *State, changes Changes) Changes {
	rest := Changes{All: changes.All, Refs: map[Ref]struct{}{}}
	for r := range changes.Refs {
		if isLeaf(r) {
			continue
		}
		k, follows := kindOf(r), false
		if _, follows = c.followed[r]; follows {
			follows = !sameReferences(k.record(c.st, r.ID), k.record(st, r.ID))
		}
		if follows || k == nil || k.record(c.st, r.ID) == nil || !slices.Equal(k.links(st, r.ID), k.links(c.st, r.ID)) {
			rest.Refs[r] = struct{}{}
		}
	}
	return rest
}

// isLeaf reports whether sending a record to a server never requires sending other records with it.
func isLeaf(r Ref) bool {
	k := kindOf(r)
	return k != nil && k.properties().leaf
}

// sameReferences reports whether two versions of a record are certain to refer to the same other
// records. That is the common case, because most changes affect only a record's status.
func sameReferences(was, is proto.Message) bool {
	switch is := is.(type) {
	case *catalogv1.Machine:
		was, ok := was.(*catalogv1.Machine)
		return ok && proto.Equal(was.GetAssignment(), is.GetAssignment()) && proto.Equal(was.GetRun(), is.GetRun()) &&
			proto.Equal(was.GetSpec(), is.GetSpec()) && nextImage(was) == nextImage(is)
	case *catalogv1.Volume:
		was, ok := was.(*catalogv1.Volume)
		a, b := was.GetAttachment(), is.GetAttachment()
		return ok && a.GetMachineId() == b.GetMachineId() && a.GetRequestedBy() == b.GetRequestedBy() &&
			proto.Equal(was.GetBase(), is.GetBase())
	}
	return false
}

// changedBy reports whether the changes may give the server's reconcilers work to do. That is the
// case if a changed record is relevant to the server or may have become relevant.
func (c serverScope) changedBy(st *State, changes Changes) bool {
	for r := range changes.Refs {
		k := kindOf(r)
		if k == nil || isLeaf(r) {
			continue
		}
		if _, own := c.refs[r]; own {
			return true
		}
		for _, link := range k.links(st, r.ID) {
			if _, near := c.links[link]; near {
				return true
			}
		}
	}
	return false
}

// isGlobalRecord reports whether a record is sent to every server. The record argument may be nil.
func isGlobalRecord(st *State, r Ref, record proto.Message) bool {
	return record != nil && kindOf(r).inEveryView(st, r.ID, record)
}

func always[T any](*State, string, T) bool { return true }

func isVoterLease(st *State, serverID string, _ *argonv1.Lease) bool {
	return record.IsEtcdMember(st.Servers.Get(serverID))
}

func publishesPorts(_ *State, _ string, m *catalogv1.Machine) bool {
	return len(m.GetSpec().GetPorts()) > 0
}

func needsBridge(_ *State, _ string, n *catalogv1.Network) bool {
	return n.GetSpec().GetBridged().GetNic()
}

// linkedIDs returns a function that lists the IDs of the records under the given secondary index
// key.
func linkedIDs[T interface{ GetMeta() *argonv1.Meta }](records func(*State) *Records[T], link string) func(*State) iter.Seq[string] {
	return func(st *State) iter.Seq[string] {
		return func(yield func(string) bool) {
			records(st).Linked(link)(func(r T) bool { return yield(r.GetMeta().GetId()) })
		}
	}
}

func allIDs[T any](records func(*State) *Records[T]) func(*State) iter.Seq[string] {
	return func(st *State) iter.Seq[string] {
		return func(yield func(string) bool) {
			records(st).All()(func(id string, _ T) bool { return yield(id) })
		}
	}
}

// refsDifference returns the refs that are in the first set and not in the second.
func refsDifference(some, others map[Ref]struct{}) map[Ref]struct{} {
	rest := map[Ref]struct{}{}
	for r := range some {
		if _, both := others[r]; !both {
			rest[r] = struct{}{}
		}
	}
	return rest
}

// globalRefs returns the records that are sent to every server, except for the server records.
func globalRefs(st *State) map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for _, k := range stateKinds {
		k.addGlobal(st, refs)
	}
	return refs
}

// serversOf returns the servers that exist in any of the given states.
func serversOf(states ...*State) map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for _, st := range states {
		for id := range st.Servers.All() {
			refs[Ref{KindServer, id}] = struct{}{}
		}
	}
	return refs
}

// leasesOf returns the leases of the servers whose records changed. A changed server may have
// become a voter, and a voter's lease must be sent to every server.
func leasesOf(changes Changes) map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for r := range changes.Refs {
		if r.Kind == KindServer {
			refs[Ref{KindLease, r.ID}] = struct{}{}
		}
	}
	return refs
}

// followerState tracks the part of the catalog that has been sent to one server.
type followerState struct {
	serverID string
	// volumeIDs lists the volumes that the server's clients need.
	volumeIDs []string
	scope     serverScope
	// kept summarizes the server records that the follower already had before its first update. It
	// is nil if all server records must be sent.
	kept   *peerv1.KnownServers
	roster *roster
}

// advance returns the records that the follower needs in order to reach the newer state st. The
// "changes" argument must list every difference from the previous state. The cost is linear in the
// number of changes. If the changes affect which records the follower receives, the cost is also
// linear in the number of those records.
func (p *followerState) advance(st *State, changes Changes, volumeIDs []string) (updates []*peerv1.CatalogRecord, err error) {
	before := p.scope
	now := before
	now.st = st
	candidates := []map[Ref]struct{}{changes.Refs}
	if before.st == nil || changes.All || !slices.Equal(volumeIDs, p.volumeIDs) ||
		record.ServesRoutes(before.st.Servers.Get(p.serverID)) != record.ServesRoutes(st.Servers.Get(p.serverID)) ||
		before.changedBy(st, before.structuralChanges(st, changes)) {
		now = computeScope(st, p.serverID, volumeIDs)
		now.version = before.version + 1
		candidates = append(candidates, refsDifference(before.refs, now.refs), refsDifference(now.refs, before.refs),
			changedNetworkMembers(before, now, changes.All), now.checkpoints())
	}
	switch {
	case before.st == nil:
		candidates = append(candidates, globalRefs(st))
		if updates, err = p.otherServers(st); err != nil {
			return nil, err
		}
	case changes.All:
		candidates = append(candidates, now.refs, globalRefs(st), globalRefs(before.st), serversOf(st, before.st))
	}
	candidates = append(candidates, leasesOf(changes))
	seen := map[Ref]struct{}{}
	for _, refs := range candidates {
		for r := range refs {
			if _, again := seen[r]; again {
				continue
			}
			seen[r] = struct{}{}
			rec, err := diffRecord(before, now, r, p.roster)
			if err != nil {
				return nil, err
			}
			if rec != nil {
				updates = append(updates, rec)
			}
		}
	}
	p.scope, p.volumeIDs = now, volumeIDs
	return updates, nil
}

// diffRecord returns the update to send for one record, or nil if there is none.
func diffRecord(before, now serverScope, r Ref, servers *roster) (*peerv1.CatalogRecord, error) {
	old, record := before.record(r), now.record(r)
	was, is := before.extent(r, old), now.extent(r, record)
	if is == extentNone {
		if was == extentNone {
			return nil, nil
		}
		return &peerv1.CatalogRecord{Kind: r.Kind, Id: r.ID}, nil
	}
	if was == is && record == old {
		return nil, nil
	}
	if s, server := record.(*argonv1.Server); server && is == extentBrief {
		return servers.record(r.ID, s)
	}
	if is == extentRedacted {
		record = redacted(record)
	}
	if is == extentBrief {
		record = briefMachine(record.(*catalogv1.Machine))
		if was == extentBrief && proto.Equal(record, briefMachine(old.(*catalogv1.Machine))) {
			return nil, nil
		}
	}
	return encodeRecord(r, record)
}

func encodeRecord(r Ref, record proto.Message) (*peerv1.CatalogRecord, error) {
	value, err := proto.Marshal(record)
	if value == nil {
		value = []byte{} // An empty record must be encoded as a non-nil value.
	}
	return &peerv1.CatalogRecord{Kind: r.Kind, Id: r.ID, Value: value}, err
}
