package clusters

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// survivability computes how many server failures the cluster can tolerate, taking into account
// quorum, replicas and spare capacity. It ignores local volumes, because they are lost with their
// server by design.
func survivability(st *catalog.State, reserve *argonv1.SpareCapacity) *argonv1.Survivability {
	t := tolerance{st: st, zones: map[string]bool{}}
	catalogVoters, appVoters := placement.VoterIDs(st)
	t.addQuorum(catalogVoters, "voters")
	t.addQuorum(appVoters, "app etcd members")
	for v := range st.Volumes.Values() {
		t.addVolume(v)
	}
	for i := range st.Images.Values() {
		t.addImage(i)
	}
	store := driver.Deployed(st)
	if r := store.Redundancy(); r.Created {
		t.addStore(store.Name(), r)
	}
	if reserve.GetMoreUnknown() {
		t.lower(int(reserve.GetServers()), argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_UNKNOWN,
			"the cluster is too large to check capacity for more")
	} else {
		t.lower(int(reserve.GetServers()), argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_CAPACITY,
			"too few servers, CPUs or memory would be left for the workloads")
	}
	if !severalZones(st) {
		clear(t.zones)
	}
	for _, zone := range reserve.GetCriticalZones() {
		t.zones[zone] = true
	}
	t.lowest.CriticalZones, t.lowest.UnknownZones = slices.Sorted(maps.Keys(t.zones)), reserve.GetZonesUnknown()
	return t.lowest
}

// tolerance accumulates the result while the cluster's fault tolerance is computed. It holds the
// lowest number of tolerable server failures found so far. It also holds the zones whose failure
// the cluster would not survive.
type tolerance struct {
	st     *catalog.State
	lowest *argonv1.Survivability
	zones  map[string]bool
}

// lower records that the cluster tolerates only the given number of server failures, and why. It
// does nothing if an equal or lower number has already been recorded.
func (t *tolerance) lower(servers int, limit argonv1.SurvivabilityLimit, format string, args ...any) {
	if n := uint32(max(0, servers)); t.lowest == nil || n < t.lowest.GetServers() {
		t.lowest = &argonv1.Survivability{Servers: n, Limit: limit, Detail: fmt.Sprintf(format, args...)}
	}
}

// require returns how many of the given servers are up. The "need" argument is how many of them
// must stay up. require also records each zone whose failure would leave too few of them up.
func (t *tolerance) require(serverIDs []string, need int) (up int) {
	slices.Sort(serverIDs)
	serverIDs = slices.DeleteFunc(slices.Compact(serverIDs), func(id string) bool { return !placement.Alive(t.st, id) })
	for _, id := range serverIDs {
		zone, outside := outerZone(t.st.Servers.Get(id)), 0
		for _, other := range serverIDs {
			if outerZone(t.st.Servers.Get(other)) != zone {
				outside++
			}
		}
		if outside < need {
			t.zones[zone] = true
		}
	}
	return len(serverIDs)
}

func (t *tolerance) addQuorum(voters []string, noun string) {
	if len(voters) == 0 {
		return
	}
	all, quorum := len(voters), len(voters)/2+1
	up := t.require(voters, quorum)
	t.lower(up-quorum, argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_QUORUM, "%d of %d %s up, %d needed", up, all, noun, quorum)
}

func (t *tolerance) addVolume(v *catalogv1.Volume) {
	if v.GetRemoving() || !driver.Of(v).Replication || v.GetEpoch() == 0 && !record.AnyInSync(v) {
		return
	}
	var servers []string
	for _, r := range record.InSyncSet(v) {
		if !record.Unreadable(t.st.Servers.Get(r.GetServerId()), r) {
			servers = append(servers, r.GetServerId())
		}
	}
	up := t.require(servers, 1)
	t.lower(up-1, argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_REPLICAS, "volume %s is in sync on %s",
		record.QualifiedName(v), english.Plural(up, "server", ""))
}

// addStore adds the monitors and the replicas of the deployed Ceph store. It assumes that any set of
// servers shares some placement group.
func (t *tolerance) addStore(name string, r driver.Redundancy) {
	t.addQuorum(r.Voters, "monitors of store "+name)
	failed, zones := 0, map[string]bool{}
	for id, up := range r.DisksUp {
		zones[outerZone(t.st.Servers.Get(id))] = true
		if r.Reduced && (!up || !placement.Alive(t.st, id)) {
			failed++
		}
	}
	if len(zones) < r.Replicas { // One zone can hold several replicas.
		t.require(slices.Collect(maps.Keys(r.DisksUp)), len(r.DisksUp)-r.Spare)
	}
	t.lower(r.Spare-failed, argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_REPLICAS,
		"store %s has %d of %d replicas, %d needed", name, max(0, r.Replicas-failed), r.Replicas, r.Replicas-r.Spare)
}

func (t *tolerance) addImage(i *catalogv1.Image) {
	if i.GetRemoving() {
		return
	}
	var servers []string
	for _, c := range i.GetCopies() {
		if c.GetReady() {
			servers = append(servers, c.GetServerId())
		}
	}
	up := t.require(servers, 1)
	t.lower(up-1, argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_REPLICAS, "image %s is on %s", record.QualifiedName(i),
		english.Plural(up, "server", ""))
}

// outerZone returns a server's outermost zone, or "none" if it has no zone. These names match the
// zone names in argonv1.SpareCapacity.
func outerZone(s *argonv1.Server) string {
	zone, _, _ := strings.Cut(s.GetZone(), "/")
	return cmp.Or(zone, "none")
}

func severalZones(st *catalog.State) bool {
	zones := map[string]bool{}
	for s := range st.Servers.Values() {
		zones[outerZone(s)] = true
	}
	return len(zones) > 1
}
