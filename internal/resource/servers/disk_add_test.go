package servers

import (
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// Disk d1 of server a, which holds the only replica of volume v, is added to server b.
func TestAdoptionOfAnotherServersDisk(t *testing.T) {
	confine := func(st *catalog.State, _ *argonv1.AddDiskResponse) {
		resourcetest.Demote(st, "b")
		record.SetRole(st.Servers.Get("b"), record.RoleVote, false)
	}
	for name, c := range map[string]struct {
		change  func(*catalog.State, *argonv1.AddDiskResponse)
		says    string
		changes int
	}{
		"its server is down": {func(*catalog.State, *argonv1.AddDiskResponse) {}, "is adopted, and is in sync", 1},
		"its server reports it missing": {func(st *catalog.State, _ *argonv1.AddDiskResponse) {
			st.Leases.Put("a", &argonv1.Lease{})
			st.Servers.Get("a").Disks[1].Problem = "missing"
		}, "is adopted", 1},
		"its server still uses it": {func(st *catalog.State, _ *argonv1.AddDiskResponse) { st.Leases.Put("a", &argonv1.Lease{}) }, "server a still uses it", 0},
		"the volume is unknown":    {func(st *catalog.State, _ *argonv1.AddDiskResponse) { st.Volumes.Delete("v") }, "left untouched", 0},
		"the base image follows": {func(st *catalog.State, disk *argonv1.AddDiskResponse) {
			st.Images.Put("i", &catalogv1.Image{Meta: &argonv1.Meta{Id: "i", Name: "i"}})
			st.Volumes.Get("v").Base, disk.Replicas[0].Based = &argonv1.Base{ImageId: "i"}, true
		}, "once image i has been copied", 2},
		"a confined server": {confine, "not trusted to adopt", 0},
		"a confined server claims that the disk is its own": {func(st *catalog.State, disk *argonv1.AddDiskResponse) {
			confine(st, disk)
			disk.Label.ServerId = "b"
		}, "stays as recorded", 0},
	} {
		t.Run(name, func(t *testing.T) {
			st := resourcetest.NewState("b", "c")
			st.Servers.Get("a").Disks = []*argonv1.Disk{{}, {Name: "d1", Id: "D"}}
			resourcetest.PutVolume(st, "v", "a/d1")
			disk := &argonv1.AddDiskResponse{
				Disk: "d7", Label: &argonv1.DiskLabel{Id: "D", ServerId: "a"}, Replicas: []*argonv1.FoundReplica{{VolumeId: "v", ReplicaId: 1, SealedEpoch: 1}},
			}
			c.change(st, disk)
			st, env := st.Relink(), &resource.Env{Now: time.Now}
			lines, err := previewAdoption(env, st, "b", disk)
			var changed []catalog.Record
			if err != nil {
				lines = resource.PlainHints([]string{err.Error()})
			} else if _, changed, err = (adoption{st: st, parts: env, serverID: "b", disk: "d7"}).plan(disk.GetReplicas()[0]); err != nil {
				t.Fatal(err)
			}
			if got := strings.Join(resource.Texts(lines), "; "); !strings.Contains(got, c.says) || len(changed) != c.changes {
				t.Errorf("got %q with %d changed records, want %q with %d", got, len(changed), c.says, c.changes)
			}
		})
	}
}
