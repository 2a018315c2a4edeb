package volumes

import (
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// The volume has replicas on the servers a and b, and that on a is unchanged.
func TestRecoveryObstacles(t *testing.T) {
	type response = peerv1.ListReplicasResponse
	has := func(id uint32, epoch uint64, unreadable ...string) *response {
		return &response{Disks: []string{"main"}, UnreadableVolumeIds: unreadable, Replicas: []*argonv1.FoundReplica{
			{VolumeId: "v", ReplicaId: id, SealedEpoch: epoch, SizeBytes: 10 << 30, Disk: "main", Complete: true},
		}}
	}
	for name, tt := range map[string]struct {
		suspended bool
		b         *response // nil if the server was removed
		want      string
	}{
		"removed server":             {},
		"unreadable replica":         {b: &response{UnreadableVolumeIds: []string{"v"}}, want: "server b cannot open its replica"},
		"other unreadable replica":   {b: has(2, 1, "w")},
		"untouched memory":           {suspended: true, b: has(2, 1)},
		"memory that was read":       {suspended: true, b: has(2, 2), want: staleMemory},
		"memory on a removed server": {suspended: true, want: staleMemory},
	} {
		st := resourcetest.NewState("a", "b")
		v := resourcetest.PutVolume(st, "v", "a", "b")
		if mirror.BeginRecovery(v); tt.suspended {
			v.CheckpointId = "c"
			st.Checkpoints.Put("c", &catalogv1.Checkpoint{Purpose: argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND})
		}
		inv := &Inventory{st: st, reports: map[string][]mirror.Report{}, unreadable: map[string][]string{}}
		if inv.add(st.Servers.Get("a"), has(1, 1)); tt.b != nil {
			inv.add(st.Servers.Get("b"), tt.b)
		}
		recovered := inv.Recover(v, time.Now()) != nil
		if got := v.GetRecovery().GetObstacle().GetText(); recovered != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%s: the obstacle is %q, want %q", name, got, tt.want)
		}
	}
}
