package servers

import (
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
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
		st.Machines.Put("M", &catalogv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "A"}})
	}
	sole := func(st *catalog.State) {
		st.Volumes.Put("V", &catalogv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Replicas: []*argonv1.Replica{
			{Id: 1, ServerId: "A", State: resourcetest.InSync}, {Id: 2, ServerId: "B", State: argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC},
		}})
	}
	local := func(st *catalog.State) {
		sole(st)
		v := st.Volumes.Get("V")
		v.Store, v.Replicas = argonv1.VolumeStore_VOLUME_STORE_LOCAL, v.GetReplicas()[:1]
	}
	both := func(st *catalog.State) { sole(st); st.Volumes.Get("V").Replicas[1].State = resourcetest.InSync }
	// The other in-sync replica is on a server that was just removed.
	gone := func(st *catalog.State) { both(st); st.Volumes.Get("V").Replicas[1].ServerId = "X" }
	image := func(st *catalog.State) {
		st.Images.Put("I", &catalogv1.Image{Meta: &argonv1.Meta{Name: "debian"}, Copies: []*argonv1.ImageCopy{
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
		"down, empty":                        {},
		"alive, empty":                       {changes: changes{alive}},
		"alive, data replicated":             {changes: changes{alive, both}, says: "[EVACUATE server a]"},
		"down, data replicated":              {changes: changes{both}},
		"runs a machine":                     {changes: changes{alive, machine}, says: "[DRAIN server a]"},
		"down with a machine":                {changes: changes{machine}, says: "runs machine web"},
		"has the only replica":               {changes: changes{alive, sole}, says: "only in-sync replica of volume data"},
		"down with the only replica":         {changes: changes{sole}, says: "--force"},
		"has a local volume":                 {changes: changes{alive, local, machine}, says: "volume data is local to it and cannot be moved: remove"},
		"down with a local volume":           {changes: changes{local}, says: "--force"},
		"other replica's server was removed": {changes: changes{gone}, says: "--force"},
		"has the only copy":                  {changes: changes{alive, image}, says: "only copy of image debian, so the server cannot be removed [EVACUATE server a]"},
		"down with the only copy":            {changes: changes{image}, says: "only copy of image debian: start the server"},
		"another server has a copy":          {changes: changes{alive, copied}},
		"forced, down":                       {changes: changes{machine, sole}, force: true},
		"forced, alive":                      {changes: changes{alive}, force: true, says: "is alive"},
		"last server":                        {changes: changes{last}, force: true, says: "last server"},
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
			resourcetest.WantError(t, checkRemovable(st.Relink(), st.Servers.Get("A"), c.force), code, c.says)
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
		"empty server": {func(*catalog.State) {}, true, ""},
		"only in-sync replica, free space elsewhere": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas = st.Volumes.Get("V").Replicas[:1]
		}, true, ""},
		"only in-sync replica, no free space elsewhere": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas = st.Volumes.Get("V").Replicas[:1]
			st.Servers.Get("B").Used = &argonv1.Resources{DiskBytes: room}
		}, true, "only in-sync replica of volume data, and no other server has enough free space"},
		"only in-sync replica, no evacuation": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas = st.Volumes.Get("V").Replicas[:1]
			st.Servers.Get("B").Used = &argonv1.Resources{DiskBytes: room}
		}, false, ""},
		"the other replica is resyncing": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas[1].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			st.Servers.Get("B").Used = &argonv1.Resources{DiskBytes: room}
		}, true, ""},
		"the other replica's server is down": {func(st *catalog.State) {
			st.Volumes.Get("V").Replicas[1].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			st.Leases.Delete("B")
		}, true, "only in-sync replica of volume data"},
		"the other server is drained": {func(st *catalog.State) { st.Servers.Get("B").Drain = &argonv1.Drain{} }, true, "the last server that accepts"},
		"witness":                     {func(st *catalog.State) { st.Servers.Get("A").Witness = true }, true, "is a witness"},
	} {
		t.Run(name, func(t *testing.T) {
			st := catalog.NewState()
			st.Volumes.Put("V", &catalogv1.Volume{
				Meta: &argonv1.Meta{Id: "V", Name: "data"}, SizeBytes: 1 << 30, DesiredReplicas: 2, Epoch: 3,
				Attachment: &argonv1.Attachment{ServerId: "B"},
				Replicas:   []*argonv1.Replica{{Id: 1, ServerId: "A", State: resourcetest.InSync}, {Id: 2, ServerId: "B", State: resourcetest.InSync}},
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
			resourcetest.WantError(t, mayDrain(st.Relink(), next), code, c.says)
		})
	}
}
