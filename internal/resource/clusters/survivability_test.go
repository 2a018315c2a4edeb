package clusters

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestSurvivability(t *testing.T) {
	zones := func(st *catalog.State, a, b, c string) {
		st.Servers.Get("a").Zone, st.Servers.Get("b").Zone, st.Servers.Get("c").Zone = a, b, c
	}
	for name, c := range map[string]struct {
		change  func(*catalog.State, *argonv1.SpareCapacity)
		summary string
	}{
		"three voters":     {func(*catalog.State, *argonv1.SpareCapacity) {}, "1 quorum []"},
		"a voter is down":  {func(st *catalog.State, _ *argonv1.SpareCapacity) { st.Leases.Delete("c") }, "0 quorum []"},
		"a single voter":   {func(st *catalog.State, _ *argonv1.SpareCapacity) { resourcetest.Demote(st, "b", "c") }, "0 quorum []"},
		"two replicas":     {func(st *catalog.State, _ *argonv1.SpareCapacity) { resourcetest.PutVolume(st, "v", "a", "b") }, "1 quorum []"},
		"a single replica": {func(st *catalog.State, _ *argonv1.SpareCapacity) { resourcetest.PutVolume(st, "v", "a") }, "0 replicas []"},
		"a local volume": {func(st *catalog.State, _ *argonv1.SpareCapacity) {
			resourcetest.PutVolume(st, "v", "a").Store = argonv1.VolumeStore_VOLUME_STORE_LOCAL
		}, "1 quorum []"},
		"two replicas on one server": {func(st *catalog.State, _ *argonv1.SpareCapacity) { resourcetest.PutVolume(st, "v", "a", "a") }, "0 replicas []"},
		"a resync": {func(st *catalog.State, _ *argonv1.SpareCapacity) {
			resourcetest.PutVolume(st, "v", "a", "b").Replicas[1].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
		}, "0 replicas []"},
		"a single copy of an image": {func(st *catalog.State, _ *argonv1.SpareCapacity) {
			st.Images.Put("i", &catalogv1.Image{Meta: &argonv1.Meta{Id: "i"}, Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}, {ServerId: "b"}}})
		}, "0 replicas []"},
		"a Ceph store":                  {func(st *catalog.State, _ *argonv1.SpareCapacity) { putStore(st, 3) }, "1 quorum []"},
		"a Ceph store with one replica": {func(st *catalog.State, _ *argonv1.SpareCapacity) { putStore(st, 1) }, "0 replicas []"},
		"a failed OSD": {func(st *catalog.State, _ *argonv1.SpareCapacity) {
			s := putStore(st, 3)
			s.Deployment.Disks[2].Up, s.Status = false, &catalogv1.StoreStatus{RedundancyReduced: true}
		}, "0 replicas []"},
		"no spare capacity": {func(_ *catalog.State, r *argonv1.SpareCapacity) { r.Servers = 0 }, "0 capacity []"},
		"unknown capacity":  {func(_ *catalog.State, r *argonv1.SpareCapacity) { r.Servers, r.MoreUnknown = 0, true }, "0 unknown []"},
		"three zones": {func(st *catalog.State, _ *argonv1.SpareCapacity) {
			zones(st, "x", "y", "z")
			resourcetest.PutVolume(st, "v", "a", "b")
		}, "1 quorum []"},
		"quorum in one zone": {func(st *catalog.State, _ *argonv1.SpareCapacity) { zones(st, "x/1", "x/2", "y") }, "1 quorum [x]"},
		"data and capacity in one zone each": {func(st *catalog.State, r *argonv1.SpareCapacity) {
			zones(st, "x", "y", "z")
			resourcetest.PutVolume(st, "v", "b")
			r.CriticalZones = []string{"z"}
		}, "0 replicas [y z]"},
	} {
		st, reserve := resourcetest.NewState("a", "b", "c"), &argonv1.SpareCapacity{Servers: 2}
		c.change(st, reserve)
		s := survivability(st.Relink(), reserve)
		if got := fmt.Sprintf("%d %s %v", s.GetServers(), record.FormatEnum(s.GetLimit()), s.GetCriticalZones()); got != c.summary {
			t.Errorf("%s: %s (%s), want %s", name, got, s.GetDetail(), c.summary)
		}
	}
}

// putStore adds a deployed store with a monitor and an OSD on every server.
func putStore(st *catalog.State, replicas uint32) *catalogv1.Store {
	d := &argonv1.CephDeployment{Created: true, Replicas: replicas}
	for id := range st.Servers.All() {
		d.Monitors = append(d.Monitors, &argonv1.CephMonitor{ServerId: id})
		d.Disks = append(d.Disks, &argonv1.CephDisk{ServerId: id, Phase: cephrecord.OSDActive, Up: true})
	}
	s := &catalogv1.Store{Meta: &argonv1.Meta{Id: "big", Name: "big"}, Deployment: d}
	st.Stores.Put("big", s)
	return s
}
