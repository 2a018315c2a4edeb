package watch

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func putMachine(st *catalog.State, project, id string, volumes ...string) {
	st.Machines.Put(id, &catalogv1.Machine{Meta: &argonv1.Meta{Id: id, Name: id, Project: project}, Spec: &argonv1.MachineSpec{VolumeIds: volumes}})
}

func changed(kind, id string) catalog.Changes {
	return catalog.Changes{Refs: map[catalog.Ref]struct{}{{Kind: kind, ID: id}: {}}}
}

// slowClock makes every scan appear to take a millisecond.
type slowClock struct{ time.Time }

func (c *slowClock) now() time.Time {
	c.Time = c.Add(time.Millisecond)
	return c.Time
}

// wantIDs checks the sorted IDs in a response. A removal has a minus sign.
func wantIDs(t *testing.T, res *response, want string) {
	t.Helper()
	var ids []string
	for _, o := range res.GetObjects() {
		ids = append(ids, o.GetId())
	}
	for _, id := range res.GetRemovedIds() {
		ids = append(ids, "-"+id)
	}
	slices.Sort(ids)
	if got := strings.Join(ids, " "); got != want {
		t.Errorf("response has %q, want %q", got, want)
	}
}

func TestTenantSeesOnlyItsProject(t *testing.T) {
	st := catalog.NewState()
	st.Projects.Put("red", &catalogv1.Project{Meta: &argonv1.Meta{Id: "red", Name: "red"}, Spec: &argonv1.ProjectSpec{NetworkIds: []string{"lan"}}})
	st.Networks.Put("lan", &catalogv1.Network{Meta: &argonv1.Meta{Id: "lan", Name: "lan"}})
	putMachine(st, "red", "mine")
	putMachine(st, "blue", "x")
	other := &argonv1.Meta{Id: "x", Name: "x", Project: "blue"}
	st.Apps.Put("x", &catalogv1.App{Meta: other})
	st.Volumes.Put("x", &catalogv1.Volume{Meta: other})
	st.Images.Put("x", &catalogv1.Image{Meta: other})
	st.Checkpoints.Put("x", &catalogv1.Checkpoint{Meta: other})
	st.Networks.Put("x", &catalogv1.Network{Meta: other})
	st.FloatingIPs.Put("x", &catalogv1.FloatingIP{Meta: other})
	st.Firewall.Put("x", &catalogv1.FirewallRule{Meta: other})
	st.Secrets.Put("x", &catalogv1.Secret{Meta: other})
	st.Tasks.Put("x", &argonv1.Task{Meta: other, InProject: true})
	d, rights := newDiffer(new(slowClock).now), authz.Rights{Projects: map[string]authz.Role{"red": authz.Viewer}}
	wantIDs(t, d.diff(newViewer(st, rights), catalog.Changes{All: true}), "lan mine red")

	st = st.Clone()
	st.Machines.Delete("x")
	wantIDs(t, d.diff(newViewer(st, rights), changed(catalog.KindMachine, "x")), "")

	st = st.Clone()
	st.Projects.Put("red", &catalogv1.Project{Meta: &argonv1.Meta{Id: "red", Name: "red"}})
	wantIDs(t, d.diff(newViewer(st, rights), changed(catalog.KindProject, "red")), "-lan red")
	wantIDs(t, d.diff(newViewer(st, authz.Rights{}), catalog.Changes{}), "-mine -red")
}

func TestDependentsPrecedeTotals(t *testing.T) {
	st, clock, rights := catalog.NewState(), new(slowClock), authz.Rights{Cluster: authz.Admin}
	putMachine(st, "", "web", "v")
	putMachine(st, "", "db")
	st.Secrets.Put("key", &catalogv1.Secret{Meta: &argonv1.Meta{Id: "key", Name: "key", Project: record.InternalProject}})
	d := newDiffer(clock.now)
	wantIDs(t, d.diff(newViewer(st, rights), catalog.Changes{All: true}), "db default web")

	st = st.Clone()
	st.Volumes.Put("v", &catalogv1.Volume{Meta: &argonv1.Meta{Id: "v", Name: "disk"}, SizeBytes: 1 << 30, DesiredReplicas: 1})
	wantIDs(t, d.diff(newViewer(st, rights), changed(catalog.KindVolume, "v")), "v web")
	clock.Time = clock.Add(time.Minute)
	wantIDs(t, d.diff(newViewer(st, rights), catalog.Changes{}), "default")
}

func TestSplit(t *testing.T) {
	res := &response{Synced: true, Status: &argonv1.StatusResponse{}}
	for range 5000 {
		res.Objects = append(res.Objects, &object{Id: strings.Repeat("x", 1000)})
	}
	batches, joined := split(res), &response{}
	for i, b := range batches {
		if proto.Size(b) > 1<<20 || b.GetSynced() != (i == len(batches)-1) {
			t.Errorf("batch %d of %d has %d bytes, synced = %v", i, len(batches), proto.Size(b), b.GetSynced())
		}
		proto.Merge(joined, b)
	}
	if !proto.Equal(joined, res) {
		t.Error("the batches do not add up to the response")
	}
}

func BenchmarkTenThousandMachines(b *testing.B) {
	st := resourcetest.NewState("a", "b", "c")
	for i := range 10_000 {
		resourcetest.PutVolume(st, fmt.Sprint("v", i), "a", "b")
		putMachine(st, "", fmt.Sprint("m", i), fmt.Sprint("v", i))
	}
	v, d := newViewer(st, authz.Rights{Cluster: authz.Admin}), newDiffer(time.Now)
	b.Run("initial", func(b *testing.B) {
		for b.Loop() {
			d = newDiffer(time.Now)
			d.diff(v, catalog.Changes{All: true})
		}
	})
	b.Run("change", func(b *testing.B) {
		for b.Loop() {
			d.diff(v, changed(catalog.KindMachine, "m1"))
		}
	})
}
