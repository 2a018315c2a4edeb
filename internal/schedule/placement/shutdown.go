package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// ShutdownRisk is something that would become unavailable if a server were switched off.
type ShutdownRisk struct {
	// Text describes the risk in one line.
	Text string
	// Temporary is true if the cluster eliminates the risk automatically during a drain of the
	// server.
	Temporary bool
	// Data reports whether the risk concerns a volume or an image rather than quorum.
	Data bool
}

// ShutdownRisks lists what would become unavailable if a server were switched off now: quorum,
// volumes and images. Other drained servers do not count as available, because they may be switched
// off at any time. Workloads and local volumes are not considered. st need not be the whole
// catalog: the records that concern the server are enough.
func ShutdownRisks(st *catalog.State, serverID string) []ShutdownRisk {
	if !Alive(st, serverID) {
		return nil
	}
	c := shutdownCheck{st, serverID}
	var data []ShutdownRisk
	for v := range st.VolumesOn(serverID) {
		data = append(data, c.volume(v)...)
	}
	for i := range st.ImagesOn(serverID) {
		data = append(data, c.image(i)...)
	}
	slices.SortFunc(data, func(a, b ShutdownRisk) int { return cmp.Compare(a.Text, b.Text) })
	return slices.Concat(c.quorum(), c.deployedStore(), data)
}

type shutdownCheck struct {
	st       *catalog.State
	serverID string
}

// staysUp reports whether the server with the given ID is expected to keep running during the
// planned shutdown of another server.
func (c shutdownCheck) staysUp(id string) bool {
	s := c.st.Servers.Get(id)
	return id != c.serverID && s != nil && s.GetDrain() == nil && Alive(c.st, id)
}

// losesQuorum reports whether shutting down the server would lose quorum: the server is one of the
// given voters, and too few of the other voters keep running.
func (c shutdownCheck) losesQuorum(voters []string) bool {
	up := slices.DeleteFunc(slices.Clone(voters), func(id string) bool { return !c.staysUp(id) })
	return slices.Contains(voters, c.serverID) && len(up) <= len(voters)/2
}

func (c shutdownCheck) quorum() []ShutdownRisk {
	catalogVoters, appVoters := VoterIDs(c.st)
	switch {
	case c.losesQuorum(catalogVoters) && c.voteCanMove(catalogVoters):
		return []ShutdownRisk{{Text: "quorum depends on this server until its vote has moved to another server", Temporary: true}}
	case c.losesQuorum(catalogVoters):
		return []ShutdownRisk{
			{
				Text: "quorum depends on this server, and all workloads stop without quorum: " +
					c.quorumAdvice(catalogVoters),
			},
		}
	case c.losesQuorum(appVoters):
		// This risk is temporary, because the app etcd's member list is automatically updated to
		// match the catalog's voters.
		return []ShutdownRisk{{Text: "the quorum of the app etcd depends on this server until its membership is updated", Temporary: true}}
	}
	return nil
}

// voteCanMove reports whether the leader will replace the drained voter with another server (see
// planVoters in package membership), or is already doing so. An even number of voters means that
// such a change is in progress.
func (c shutdownCheck) voteCanMove(voters []string) bool {
	if slices.ContainsFunc(voters, func(id string) bool { return !Alive(c.st, id) }) {
		return false
	}
	eligible, up, successor := 0, 0, false
	for id, s := range c.st.Servers.All() {
		if record.LacksRole(s, record.RoleVote) {
			continue
		}
		if eligible++; Alive(c.st, id) {
			up++
		}
		successor = successor || c.staysUp(id) && (len(voters)%2 == 0 || !slices.Contains(voters, id))
	}
	return successor && (len(voters)%2 == 0 || len(voters) == record.VotersWanted(eligible) || len(voters) < record.VotersWanted(up))
}

func (c shutdownCheck) quorumAdvice(voters []string) string {
	var missing []string
	for _, id := range voters {
		if id != c.serverID && !c.staysUp(id) {
			missing = append(missing, c.st.Servers.Get(id).GetMeta().GetName())
		}
	}
	if len(missing) == 0 {
		return "it is the only voter, and no other server that may vote is up and active"
	}
	slices.Sort(missing)
	return "start, activate or remove server " + strings.Join(missing, ", ")
}

func (c shutdownCheck) volume(v *catalogv1.Volume) []ShutdownRisk {
	if v.GetRemoving() || !driver.Of(v).Replication {
		return nil
	}
	here, resyncing := false, ""
	for _, r := range v.GetReplicas() {
		s := c.st.Servers.Get(r.GetServerId())
		switch {
		case r.GetServerId() == c.serverID:
			here = here || record.InSync(r)
		case !c.staysUp(r.GetServerId()) || record.Unreadable(s, r) || record.BeingRemoved(r) || r.GetRetiring():
		case record.InSync(r):
			return nil
		default:
			resyncing = s.GetMeta().GetName()
		}
	}
	if !here {
		return nil
	}
	text := fmt.Sprintf("volume %s has no in-sync replica on another active server", v.GetMeta().GetName())
	if resyncing != "" {
		text += " until the resync to " + resyncing + " completes"
	}
	return []ShutdownRisk{{Text: text, Temporary: resyncing != "", Data: true}}
}

func (c shutdownCheck) image(i *catalogv1.Image) []ShutdownRisk {
	here, fetching := false, false
	for _, one := range i.GetCopies() {
		switch {
		case one.GetServerId() == c.serverID:
			here = one.GetReady()
		case !c.staysUp(one.GetServerId()):
		case one.GetReady():
			return nil
		default:
			fetching = true
		}
	}
	if !here || i.GetRemoving() {
		return nil
	}
	text := fmt.Sprintf("image %s has no complete copy on another active server", i.GetMeta().GetName())
	return []ShutdownRisk{{Text: text, Temporary: fetching, Data: true}}
}

// HasOnlyInSyncReplica reports whether a server has a volume's only in-sync replica. Replicas on
// removed servers are ignored, although the volume's record may still list them for a short time.
func HasOnlyInSyncReplica(st *catalog.State, v *catalogv1.Volume, serverID string) bool {
	here, elsewhere := false, false
	for _, r := range v.GetReplicas() {
		switch {
		case !record.InSync(r):
		case r.GetServerId() == serverID:
			here = true
		case st.Servers.Get(r.GetServerId()) != nil:
			elsewhere = true
		}
	}
	return here && !elsewhere
}

// VoterIDs returns the IDs of the voting members of two etcd clusters: the one that stores the
// catalog, and the one that stores app data.
func VoterIDs(st *catalog.State) (catalogVoters, appVoters []string) {
	for _, s := range st.Voters() {
		catalogVoters = append(catalogVoters, s.GetMeta().GetId())
	}
	for _, m := range st.Cluster.GetAppEtcd().GetMembers() {
		if m.GetMemberId() != 0 && !m.GetLearner() {
			appVoters = append(appVoters, m.GetServerId())
		}
	}
	return catalogVoters, appVoters
}

// deployedStore lists the risks to the deployed store. It errs on the side of caution in a large store.
func (c shutdownCheck) deployedStore() (risks []ShutdownRisk) {
	store := driver.Deployed(c.st)
	r, name := store.Redundancy(), store.Name()
	if c.losesQuorum(r.Voters) {
		risks = append(risks, ShutdownRisk{Text: "the monitors of store " + name + " would lose quorum", Data: true})
	}
	var absent []string
	for id, up := range r.DisksUp {
		if !up || !c.staysUp(id) {
			absent = append(absent, id)
		}
	}
	switch {
	case !slices.Contains(absent, c.serverID):
	case len(absent) > r.Spare:
		risks = append(risks, ShutdownRisk{Text: "store " + name + " would have too few replicas to serve I/O", Data: true})
	case r.Reduced:
		risks = append(risks, ShutdownRisk{Text: "store " + name + " is still restoring its redundancy", Data: true, Temporary: true})
	}
	return risks
}
