package catalog

import (
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file says which records concern one server: functions on values. A server that
// keeps no copy of the catalog holds these, and no more.
//
// Small tables concern every server: the cluster, the servers, the voters' leases, the
// clients' certificates, the machines that ports are published for, as every server serves
// the ports, and the networks that servers have to make bridges for. The rest is what lies or runs on the server, and what that
// is made of, with the leases of the other servers that have to do with it. Of machines elsewhere that are in a network with one of its own it is told who
// they are and where: there may be many, and most of what changes about them is their own.

// concerns are the records that concern one server and not all.
type concerns struct {
	st       *State
	serverID string
	// version is another one whenever it was found out anew what concerns the server.
	version int
	refs    map[Ref]struct{}
	// followed are those of them that lead to others by more than their links.
	followed map[Ref]struct{}
	// links are those by which another record would come to concern it, too.
	links map[string]struct{}
	// networks are those that its machines are in.
	networks map[string]struct{}
}

// concerning finds what concerns a server; it takes as long as there is of that.
// volumeIDs are volumes that its users want, wherever they lie.
func concerning(st *State, serverID string, volumeIDs []string) concerns {
	c := concerns{
		st: st, serverID: serverID, refs: map[Ref]struct{}{{KindServer, serverID}: {}, {KindUsage, serverID}: {}, {KindLease, serverID}: {}}, followed: map[Ref]struct{}{},
		links: map[string]struct{}{}, networks: map[string]struct{}{},
	}
	for _, link := range []string{toServer(serverID), toOrigin(serverID), toLast(serverID)} {
		c.links[link] = struct{}{}
		for m := range st.Machines.Linked(link) {
			c.machine(m)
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
	for _, id := range volumeIDs {
		c.volume(id)
	}
	return c
}

// add reports whether the record is new among them. It need not be there: it may come.
func (c concerns) add(kind, id string) bool {
	_, known := c.refs[Ref{kind, id}]
	c.refs[Ref{kind, id}] = struct{}{}
	return !known && id != ""
}

// alive adds whether servers are: those that the server has to do with.
func (c concerns) alive(serverIDs ...string) {
	for _, id := range serverIDs {
		c.add(KindLease, id)
	}
}

// image adds one with the servers that it could be fetched from.
func (c concerns) image(id string) {
	if c.add(KindImage, id) {
		for _, from := range c.st.Images.Get(id).GetCopies() {
			c.alive(from.GetServerId())
		}
	}
}

// machine adds one that is here, or is to be, with its disks and its checkpoints.
func (c concerns) machine(m *argonv1.Machine) {
	id := m.GetMeta().GetId()
	c.add(KindMachine, id)
	c.followed[Ref{KindMachine, id}] = struct{}{}
	c.links[toMachine(id)] = struct{}{}
	a := m.GetAssignment()
	c.alive(a.GetServerId(), a.GetMigration().GetToServerId(), a.GetMove().GetFromServerId(), a.GetLastServerId())
	for _, n := range m.GetSpec().GetNetworks() {
		c.network(n.GetNetworkId())
	}
	for _, volumeID := range m.GetSpec().GetVolumeIds() {
		c.volume(volumeID)
	}
	c.image(m.GetSpec().GetContainer().GetImageId())
	if m.GetSpec().GetContainer().GetBus() { // it has an account for each
		c.links[anyApp] = struct{}{}
		for id := range c.st.Apps.All() {
			c.add(KindApp, id)
		}
	}
	for _, use := range m.GetSpec().GetContainer().GetSecrets() {
		if AssignedTo(m, c.serverID) {
			c.add(KindSecret, Named(&c.st.Secrets, use.GetName()).GetMeta().GetId())
		}
	}
	for _, d := range m.GetAssignment().GetActiveHardware().GetDisks() {
		c.volume(d.GetId())
	}
	for cp := range c.st.CheckpointsOf(id) {
		c.checkpoint(cp)
	}
	for a := range c.st.AddressesTo(id) {
		c.add(KindFloatingIP, a.GetMeta().GetId())
		c.add(KindNetwork, a.GetSpec().GetNetworkId()) // and not who is in it
	}
	if id := m.GetRun().GetResume().GetCheckpointId(); id != "" {
		c.add(KindCheckpoint, id)
		c.checkpoint(c.st.Checkpoints.Get(id))
	}
}

// network adds one that a machine here is in, and what the firewall says of it.
func (c concerns) network(id string) {
	if id == "" {
		return
	}
	c.add(KindNetwork, id)
	c.links[toNetwork(id)], c.networks[id] = struct{}{}, struct{}{}
	for r := range c.st.RulesFor(id) {
		c.add(KindFirewallRule, r.GetMeta().GetId())
	}
}

// checkpoint adds one with what it is made of.
func (c concerns) checkpoint(cp *argonv1.Checkpoint) {
	c.add(KindCheckpoint, cp.GetMeta().GetId())
	c.followed[Ref{KindCheckpoint, cp.GetMeta().GetId()}] = struct{}{}
	c.add(KindMachine, cp.GetMachineId())
	c.alive(cp.GetServerId())
	c.volume(cp.GetMemoryVolumeId())
	for id := range cp.GetSnapshots() {
		c.volume(id)
	}
}

// volume adds one with what it reads from, and with the machines that use it.
func (c concerns) volume(id string) {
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
	c.alive(v.GetAttachment().GetServerId(), v.GetAttachment().GetRequestedBy())
	for _, r := range v.GetReplicas() {
		c.alive(r.GetServerId())
	}
	c.image(v.GetBase().GetImageId())
	c.volume(v.GetBase().GetVolumeId())
}

// extent is how much of a record a server is told.
type extent int

const (
	nothing extent = iota
	inBrief
	// withoutPrivate is the record as State.Visible leaves it.
	withoutPrivate
	whole
)

// record is one of the state; nil if there is none.
func (c concerns) record(r Ref) proto.Message {
	if k := kindOf(r); k != nil && c.st != nil {
		return k.record(c.st, r.ID)
	}
	return nil
}

// extent is how much the server is told of a record, which may be nil.
func (c concerns) extent(r Ref, record proto.Message) extent {
	switch _, own := c.refs[r]; {
	case record == nil:
		return nothing
	case !own && r.Kind == KindServer:
		return inBrief
	case own || concernsAll(c.st, r, record):
		if c.st.hides(c.serverID, record) {
			return withoutPrivate
		}
		return whole
	}
	if m, is := record.(*argonv1.Machine); is {
		for _, n := range m.GetSpec().GetNetworks() {
			if _, near := c.networks[n.GetNetworkId()]; near {
				return inBrief
			}
		}
	}
	return nothing
}

// brief is what a server is told of a machine elsewhere that its own may talk to.
func brief(m *argonv1.Machine) *argonv1.Machine {
	return &argonv1.Machine{
		Meta:       &argonv1.Meta{Id: m.GetMeta().GetId(), Name: m.GetMeta().GetName(), Labels: m.GetMeta().GetLabels()},
		Spec:       &argonv1.MachineSpec{Networks: m.GetSpec().GetNetworks()},
		Assignment: &argonv1.Assignment{ServerId: m.GetAssignment().GetServerId()},
		InstanceOf: m.GetInstanceOf(),
		Kind:       m.GetKind(),
	}
}

// checkpoints returns the checkpoints that concern the server. How much of a checkpoint the server
// may read can change while the checkpoint does not.
func (c concerns) checkpoints() map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for r := range c.followed {
		if r.Kind == KindCheckpoint {
			refs[r] = struct{}{}
		}
	}
	return refs
}

// members are the machines in networks that only one of two parts has machines in; in all, if
// afresh.
func members(before, now concerns, afresh bool) map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for _, c := range []concerns{before, now} {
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

// leading are the changes after which other records may concern the server: without those of
// records that lead where they led.
func (c concerns) leading(st *State, changes Changes) Changes {
	rest := Changes{All: changes.All, Refs: map[Ref]struct{}{}}
	for r := range changes.Refs {
		if leadsNowhere(r) {
			continue
		}
		k, follows := kindOf(r), false
		if _, follows = c.followed[r]; follows {
			follows = !leadsWhereItDid(k.record(c.st, r.ID), k.record(st, r.ID))
		}
		if follows || k == nil || k.record(c.st, r.ID) == nil || !slices.Equal(k.links(st, r.ID), k.links(c.st, r.ID)) {
			rest.Refs[r] = struct{}{}
		}
	}
	return rest
}

// leadsNowhere reports whether no other record ever concerns a server because of this one.
func leadsNowhere(r Ref) bool {
	k := kindOf(r)
	return k != nil && k.properties().leaf
}

// leadsWhereItDid reports whether a record that leads to others by more than its links can't have come
// to lead to others: most of what changes about one is how it does.
func leadsWhereItDid(was, is proto.Message) bool {
	switch is := is.(type) {
	case *argonv1.Machine:
		was, ok := was.(*argonv1.Machine)
		return ok && proto.Equal(was.GetAssignment(), is.GetAssignment()) && proto.Equal(was.GetRun(), is.GetRun()) && proto.Equal(was.GetSpec(), is.GetSpec())
	case *argonv1.Volume:
		was, ok := was.(*argonv1.Volume)
		a, b := was.GetAttachment(), is.GetAttachment()
		return ok && a.GetMachineId() == b.GetMachineId() && a.GetRequestedBy() == b.GetRequestedBy() && proto.Equal(was.GetBase(), is.GetBase())
	}
	return false
}

// changedBy reports whether a server's loops may have work after changes, since they are of
// what concerns it, or of what may now.
func (c concerns) changedBy(st *State, changes Changes) bool {
	for r := range changes.Refs {
		k := kindOf(r)
		if k == nil || leadsNowhere(r) {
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

// concernsAll reports whether a record, which may be nil, is one of a small table.
func concernsAll(st *State, r Ref, record proto.Message) bool {
	return record != nil && kindOf(r).inEveryView(st, r.ID, record)
}

func always[T any](*State, string, T) bool { return true }

func isVoterLease(st *State, serverID string, _ *argonv1.Lease) bool {
	return hasSeat(st.Servers.Get(serverID))
}

func publishesPorts(_ *State, _ string, m *argonv1.Machine) bool {
	return len(m.GetSpec().GetPorts()) > 0
}

func needsBridge(_ *State, _ string, n *argonv1.Network) bool {
	return n.GetSpec().GetBridged().GetNic()
}

// linkedIDs returns a function that lists the IDs of the records with an index entry.
func linkedIDs[T interface{ GetMeta() *argonv1.Meta }](records func(*State) *Records[T], link string) func(*State) iter.Seq[string] {
	return func(st *State) iter.Seq[string] {
		return func(yield func(string) bool) {
			records(st).Linked(link)(func(r T) bool { return yield(r.GetMeta().GetId()) })
		}
	}
}

func clientIDs(st *State) iter.Seq[string] {
	return func(yield func(string) bool) {
		st.Clients.All()(func(id string, _ *argonv1.ClientCertificate) bool { return yield(id) })
	}
}

// without are those of some records that are not among others.
func without(some, others map[Ref]struct{}) map[Ref]struct{} {
	rest := map[Ref]struct{}{}
	for r := range some {
		if _, both := others[r]; !both {
			rest[r] = struct{}{}
		}
	}
	return rest
}

// tables are the records that concern all servers, but for the servers themselves.
func tables(st *State) map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for _, k := range stateKinds {
		k.addGlobal(st, refs)
	}
	return refs
}

// serversOf are the servers that any of some states has.
func serversOf(states ...*State) map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for _, st := range states {
		for id := range st.Servers.All() {
			refs[Ref{KindServer, id}] = struct{}{}
		}
	}
	return refs
}

// leasesOf are those of the servers that changed: they concern all once one votes.
func leasesOf(changes Changes) map[Ref]struct{} {
	refs := map[Ref]struct{}{}
	for r := range changes.Refs {
		if r.Kind == KindServer {
			refs[Ref{KindLease, r.ID}] = struct{}{}
		}
	}
	return refs
}

// portion is what one server has been told of the catalog.
type portion struct {
	serverID string
	// volumeIDs are those that the server's users want.
	volumeIDs []string
	told      concerns
	// kept are the servers that it knew before it was told anything; nil: none.
	kept   *argonv1.KnownServers
	roster *roster
}

// advance is what the server is to be told of a newer state, changes being all that
// differ in it from the one before. It takes as long as there are of them, and, if
// they concern the server, as there is of what does.
func (p *portion) advance(st *State, changes Changes, volumeIDs []string) (news []*argonv1.CatalogRecord, err error) {
	before := p.told
	now := before
	now.st = st
	look := []map[Ref]struct{}{changes.Refs}
	if before.st == nil || changes.All || !slices.Equal(volumeIDs, p.volumeIDs) || before.changedBy(st, before.leading(st, changes)) {
		now = concerning(st, p.serverID, volumeIDs)
		now.version = before.version + 1
		look = append(look, without(before.refs, now.refs), without(now.refs, before.refs), members(before, now, changes.All), now.checkpoints())
	}
	switch {
	case before.st == nil:
		look = append(look, tables(st))
		if news, err = p.otherServers(st); err != nil {
			return nil, err
		}
	case changes.All:
		look = append(look, now.refs, tables(st), tables(before.st), serversOf(st, before.st))
	}
	look = append(look, leasesOf(changes))
	seen := map[Ref]struct{}{}
	for _, refs := range look {
		for r := range refs {
			if _, again := seen[r]; again {
				continue
			}
			seen[r] = struct{}{}
			rec, err := differs(before, now, r, p.roster)
			if err != nil {
				return nil, err
			}
			if rec != nil {
				news = append(news, rec)
			}
		}
	}
	p.told, p.volumeIDs = now, volumeIDs
	return news, nil
}

// differs is what there is to tell of one record; nil if nothing.
func differs(before, now concerns, r Ref, servers *roster) (*argonv1.CatalogRecord, error) {
	old, record := before.record(r), now.record(r)
	was, is := before.extent(r, old), now.extent(r, record)
	if is == nothing {
		if was == nothing {
			return nil, nil
		}
		return &argonv1.CatalogRecord{Kind: r.Kind, Id: r.ID}, nil
	}
	if was == is && record == old {
		return nil, nil
	}
	if s, server := record.(*argonv1.Server); server && is == inBrief {
		return servers.record(r.ID, s)
	}
	if is == withoutPrivate {
		record = redacted(record)
	}
	if is == inBrief {
		record = brief(record.(*argonv1.Machine))
		if was == inBrief && proto.Equal(record, brief(old.(*argonv1.Machine))) {
			return nil, nil
		}
	}
	return encodeRecord(r, record)
}

func encodeRecord(r Ref, record proto.Message) (*argonv1.CatalogRecord, error) {
	value, err := proto.Marshal(record)
	if value == nil {
		value = []byte{} // there is one, without anything in it
	}
	return &argonv1.CatalogRecord{Kind: r.Kind, Id: r.ID, Value: value}, err
}
