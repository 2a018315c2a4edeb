package serverops

import (
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops/opstest"
)

func TestMayRemoveServer(t *testing.T) {
	base := func() *catalog.State {
		st := catalog.NewState()
		st.Servers.Put("A", &argonv1.Server{Meta: &argonv1.Meta{Id: "A", Name: "a"}, Roles: record.AllRoles()})
		st.Servers.Put("B", &argonv1.Server{Meta: &argonv1.Meta{Id: "B", Name: "b"}, Roles: record.AllRoles()})
		st.Leases.Put("B", &argonv1.Lease{})
		return st
	}
	alive := func(st *catalog.State) { st.Leases.Put("A", &argonv1.Lease{}) }
	machine := func(st *catalog.State) {
		st.Machines.Put("M", &argonv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Assignment: &argonv1.Assignment{ServerId: "A"}})
	}
	sole := func(st *catalog.State) {
		st.Volumes.Put("V", &argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Replicas: []*argonv1.Replica{
			{Id: 1, ServerId: "A", State: opstest.InSync}, {Id: 2, ServerId: "B", State: argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC},
		}})
	}
	local := func(st *catalog.State) {
		sole(st)
		v := st.Volumes.Get("V")
		v.Store, v.Replicas = argonv1.VolumeStore_VOLUME_STORE_LOCAL, v.GetReplicas()[:1]
	}
	both := func(st *catalog.State) { sole(st); st.Volumes.Get("V").Replicas[1].State = opstest.InSync }
	// The other replica in sync is on a server that was removed a moment ago.
	gone := func(st *catalog.State) { both(st); st.Volumes.Get("V").Replicas[1].ServerId = "X" }
	image := func(st *catalog.State) {
		st.Images.Put("I", &argonv1.Image{Meta: &argonv1.Meta{Name: "debian"}, Copies: []*argonv1.ImageCopy{
			{ServerId: "A", Ready: true}, {ServerId: "B"}, {ServerId: "X", Ready: true},
		}})
	}
	copied := func(st *catalog.State) { image(st); st.Images.Get("I").Copies[1].Ready = true }
	last := func(st *catalog.State) { st.Servers.Delete("B") }
	type changes []func(*catalog.State)
	for name, c := range map[string]struct {
		changes changes
		force   bool
		says    string
	}{
		"lost, nothing on it":         {},
		"alive, nothing on it":        {changes: changes{alive}},
		"alive, another has the data": {changes: changes{alive, both}, says: "[EVACUATE server a]"},
		"lost, another has the data":  {changes: changes{both}},
		"runs a machine":              {changes: changes{alive, machine}, says: "[DRAIN server a]"},
		"a machine is lost with it":   {changes: changes{machine}, says: "runs machine web"},
		"has the only replica":        {changes: changes{alive, sole}, says: "only in-sync replica of volume data"},
		"lost with the only replica":  {changes: changes{sole}, says: "--force"},
		"has a local volume":          {changes: changes{alive, local, machine}, says: "volume data is local to it and cannot be moved: remove"},
		"lost with a local volume":    {changes: changes{local}, says: "--force"},
		"the others are removed":      {changes: changes{gone}, says: "--force"},
		"has the only copy":           {changes: changes{alive, image}, says: "only copy of image debian [EVACUATE server a]"},
		"lost with the only copy":     {changes: changes{image}, says: "only copy of image debian: start it"},
		"another has a copy":          {changes: changes{alive, copied}},
		"forced, lost":                {changes: changes{machine, sole}, force: true},
		"forced, alive":               {changes: changes{alive}, force: true, says: "is alive"},
		"the last one":                {changes: changes{last}, force: true, says: "last one"},
	} {
		t.Run(name, func(t *testing.T) {
			st := base()
			for _, change := range c.changes {
				change(st)
			}
			var code connect.Code
			if c.says != "" {
				code = connect.CodeFailedPrecondition
			}
			opstest.WantError(t, mayRemove(st.Relink(), st.Servers.Get("A"), c.force), code, c.says)
		})
	}
}

func TestMayDrain(t *testing.T) {
	const room = 100 << 30
	for name, c := range map[string]struct {
		change   func(st *catalog.State)
		evacuate bool
		says     string
	}{
		"nothing on it": {func(*catalog.State) {}, true, ""},
		"it keeps the only replica in sync, and there is room": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas = st.Volumes.Get("V").Replicas[:1]
		}, true, ""},
		"it keeps the only replica in sync, and there is no room": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas = st.Volumes.Get("V").Replicas[:1]
			st.Servers.Get("B").Used = &argonv1.Resources{DiskBytes: room}
		}, true, "only replica in sync of volume data, and no other server has room"},
		"the same, but replicas stay": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas = st.Volumes.Get("V").Replicas[:1]
			st.Servers.Get("B").Used = &argonv1.Resources{DiskBytes: room}
		}, false, ""},
		"the other replica is being copied to": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas[1].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			st.Servers.Get("B").Used = &argonv1.Resources{DiskBytes: room}
		}, true, ""},
		"the other replica's server is down": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas[1].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			st.Leases.Delete("B")
		}, true, "only replica in sync of volume data"},
		"the other one is drained": {func(st *catalog.State) { st.Servers.Get("B").Drain = &argonv1.Drain{} }, true, "the last one that takes"},
		"it is a witness":          {func(st *catalog.State) { st.Servers.Get("A").Witness = true }, true, "is a witness"},
	} {
		t.Run(name, func(t *testing.T) {
			st := catalog.NewState()
			st.Volumes.Put("V", &argonv1.Volume{
				Meta: &argonv1.Meta{Id: "V", Name: "data"}, SizeBytes: 1 << 30, DesiredReplicas: 2, Epoch: 3,
				Attachment: &argonv1.Attachment{ServerId: "B"},
				Replicas:   []*argonv1.Replica{{Id: 1, ServerId: "A", State: opstest.InSync}, {Id: 2, ServerId: "B", State: opstest.InSync}},
			})
			for _, id := range []string{"A", "B"} {
				st.Leases.Put(id, &argonv1.Lease{})
				st.Servers.Put(id, &argonv1.Server{
					Meta: &argonv1.Meta{Id: id, Name: strings.ToLower(id)}, Roles: record.AllRoles(), Capacity: &argonv1.Resources{Cpus: 4, MemoryBytes: 8 << 30, DiskBytes: room},
				})
			}
			c.change(st)
			next := proto.CloneOf(st.Servers.Get("A"))
			next.Drain = &argonv1.Drain{Evacuate: c.evacuate}
			var code connect.Code
			if c.says != "" {
				code = connect.CodeFailedPrecondition
			}
			opstest.WantError(t, mayDrain(st.Relink(), next), code, c.says)
		})
	}
}
