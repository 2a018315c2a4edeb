package appplan

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// BrokerServer returns the ID of the server that runs the message broker of a project (see State.ProjectIdentity). It is a voter,
// because every server's view has the voters and their leases. A broker moves only if its own voter comes or goes.
func BrokerServer(st *catalog.State, projectIdentity string) (serverID string) {
	var best uint64
	for _, s := range st.Voters() {
		id := s.GetMeta().GetId()
		score := catalog.Rank(projectIdentity, id)
		if st.Leases.Has(id) {
			score += 2 << 32
		}
		if !s.GetWitness() {
			score += 1 << 32
		}
		if score >= best {
			best, serverID = score, id
		}
	}
	return serverID
}

// AccountOn returns the NATS account of the given app instance. It returns "" if the ID is not that
// of an instance assigned to the given server.
func AccountOn(st *catalog.State, instanceID, serverID string) string {
	m := st.Machines.Get(instanceID)
	if m.GetInstanceOf() == nil || m.GetAssignment().GetServerId() != serverID {
		return ""
	}
	return Account(st, m)
}

// GroupMembers returns the sorted names of the other apps in the given app's messaging group. An
// app belongs to the group if its current spec, one of its instances, or the spec that a rollback
// would restore names the group.
func GroupMembers(st *catalog.State, owner string) (names []string) {
	joins := func(s *argonv1.MachineSpec) bool { return s.GetContainer().GetMessagingGroup() == owner }
	for app := range st.Apps.InProject() {
		member := joins(app.GetSpec().GetTemplate()) || joins(rollbackSpec(app).GetTemplate())
		for m := range st.InstancesOf(app.GetMeta().GetId()) {
			member = member || joins(m.GetSpec())
		}
		if member && app.GetMeta().GetName() != owner {
			names = append(names, app.GetMeta().GetName())
		}
	}
	slices.Sort(names)
	return names
}

// rollbackSpec returns the spec that is restored if the update in progress fails, or nil if there
// is none.
func rollbackSpec(app *catalogv1.App) *argonv1.AppSpec {
	if i := RollbackTarget(app); app.GetUpdating() && i >= 0 {
		return app.GetHistory()[i].GetSpec()
	}
	return nil
}
