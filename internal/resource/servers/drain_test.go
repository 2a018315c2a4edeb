package servers

import (
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// A drain completes only when the server can be switched off safely. The drain is refused if no
// amount of waiting would make that possible.
func TestDrainCompletesOnlyWhenServerCanBeSwitchedOff(t *testing.T) {
	twoServers := func(st *catalog.State) { st.Servers.Delete("c"); resourcetest.Demote(st, "b") }
	for name, c := range map[string]struct {
		change  func(*catalog.State)
		drain   *argonv1.Drain
		waits   string
		refused bool
	}{
		"another replica is in sync": {change: func(st *catalog.State) { resourcetest.PutVolume(st, "v", "a", "b") }},
		"only a stale replica here": {change: func(st *catalog.State) {
			resourcetest.PutVolume(st, "v", "a", "b").Replicas[0].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
		}},
		"the other replica is resyncing": {
			change: func(st *catalog.State) {
				resourcetest.PutVolume(st, "v", "a", "b").Replicas[1].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			}, waits: "resync to b",
		},
		"a resync is awaited even if downtime is allowed": {
			change: func(st *catalog.State) {
				resourcetest.PutVolume(st, "v", "a", "b").Replicas[1].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			},
			drain: &argonv1.Drain{AllowDowntime: true}, waits: "resync to b",
		},
		"a single replica":                   {change: func(st *catalog.State) { resourcetest.PutVolume(st, "v", "a") }, waits: "volume v has no in-sync replica", refused: true},
		"a single replica, downtime allowed": {change: func(st *catalog.State) { resourcetest.PutVolume(st, "v", "a") }, drain: &argonv1.Drain{AllowDowntime: true}},
		"a single replica is evacuated":      {change: func(st *catalog.State) { resourcetest.PutVolume(st, "v", "a") }, drain: &argonv1.Drain{Evacuate: true}, waits: "[UPDATE volume v fewer-replicas]"},
		"the other replica's disk failed": {change: func(st *catalog.State) {
			resourcetest.PutVolume(st, "v", "a", "b")
			resourcetest.SetDisks(st, "b", 50).Disks[0].Problem = "failed"
		}, waits: "volume v", refused: true},
		"the other replica's server is drained": {change: func(st *catalog.State) {
			resourcetest.PutVolume(st, "v", "a", "b")
			st.Servers.Get("b").Drain = &argonv1.Drain{}
			resourcetest.Demote(st, "a", "b")
		}, waits: "volume v", refused: true},
		"a client is connected here": {change: func(st *catalog.State) {
			resourcetest.PutVolume(st, "v", "b", "c").Attachment = &argonv1.Attachment{ServerId: "a", Connected: true}
		}, waits: "in use on this server"},
		"the only copy of an image": {change: func(st *catalog.State) {
			st.Images.Put("i", &catalogv1.Image{Meta: &argonv1.Meta{Id: "i", Name: "i"}, Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}, {ServerId: "b"}}})
		}, waits: "image i"},
		"another voter is down":    {change: func(st *catalog.State) { st.Leases.Delete("c") }, waits: "start, activate or remove server c", refused: true},
		"another voter is drained": {change: func(st *catalog.State) { st.Servers.Get("c").Drain = &argonv1.Drain{} }, waits: "remove server c", refused: true},
		"the only voter of two":    {change: twoServers, waits: "until its vote has moved"},
		"both vote for the moment": {change: func(st *catalog.State) { st.Servers.Delete("c") }, waits: "until its vote has moved"},
		"the other server lacks the vote role": {
			change: func(st *catalog.State) { twoServers(st); record.SetRole(st.Servers.Get("b"), record.RoleVote, false) }, waits: "it is the only voter", refused: true,
		},
		"the vote has moved": {change: func(st *catalog.State) { st.Servers.Delete("c"); resourcetest.Demote(st, "a") }},
		"the app etcd member has not moved": {change: func(st *catalog.State) {
			st.Servers.Delete("c")
			resourcetest.Demote(st, "a")
			st.Cluster = &argonv1.Cluster{AppEtcd: &argonv1.AppEtcd{Members: []*argonv1.AppEtcdMember{{ServerId: "a", MemberId: 1}}}}
		}, waits: "app etcd"},
	} {
		t.Run(name, func(t *testing.T) {
			st := resourcetest.NewState("a", "b", "c")
			c.change(st)
			a := st.Servers.Get("a")
			if a.Drain = c.drain; c.drain == nil {
				a.Drain = &argonv1.Drain{}
			}
			st = st.Relink()
			if got := strings.Join(resourcetest.DescribeHints(apiview.DrainBlockers(st, a)), "; "); !strings.Contains(got, c.waits) || c.waits == "" && got != "" {
				t.Errorf("DrainBlockers = %q, want %q", got, c.waits)
			}
			if err := refuseDowntime(st, a); (err != nil) != c.refused {
				t.Errorf("refuseDowntime = %v, want error: %v", err, c.refused)
			}
		})
	}
}
