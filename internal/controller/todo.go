package controller

import (
	"slices"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// todo is the set of records to plan again.
type todo struct {
	// all means that every record is planned and the other fields are ignored.
	all bool
	// reset means that all state from earlier controller passes is discarded. Every record that is
	// not in this set is added to workQueue.backlog, to be planned in a later pass.
	reset bool
	// records holds the IDs of the records to plan, by kind. A change to a volume's status is
	// listed as a change to the volume.
	records map[string]map[string]struct{}
	// walked maps a server's ID to the catalog state from which that server's records were last
	// added to this set. It prevents the same records from being added twice.
	walked map[string]*catalog.State
}

func todoOf(records ...catalog.Ref) todo {
	t := todo{records: map[string]map[string]struct{}{}, walked: map[string]*catalog.State{}}
	for _, r := range records {
		t.add(r.Kind, r.ID)
	}
	return t
}

// everything returns references to all records that the planner handles.
func everything(st *catalog.State) []catalog.Ref {
	return slices.Concat(
		refs(catalog.KindServer, &st.Servers), refs(catalog.KindApp, &st.Apps), refs(catalog.KindMachine, &st.Machines),
		refs(catalog.KindCheckpoint, &st.Checkpoints), refs(catalog.KindVolume, &st.Volumes),
		slices.DeleteFunc(refs(catalog.KindVolume, &st.VolumeStatus), func(r catalog.Ref) bool { return st.Volumes.Has(r.ID) }),
		refs(catalog.KindUsage, &st.Usage), refs(catalog.KindImage, &st.Images))
}

func refs[T any](kind string, records *catalog.Records[T]) []catalog.Ref {
	all := make([]catalog.Ref, 0, records.Len())
	for id := range records.All() {
		all = append(all, catalog.Ref{Kind: kind, ID: id})
	}
	return all
}

func (t todo) add(kind, id string) {
	if t.records[kind] == nil {
		t.records[kind] = map[string]struct{}{}
	}
	t.records[kind][id] = struct{}{}
}

// changed adds the records that depend on the changed record r to the set of records to plan. It
// finds them through the references in st.
func (t todo) changed(st *catalog.State, r catalog.Ref) {
	switch r.Kind {
	case catalog.KindServer, catalog.KindLease:
		t.server(st, r.ID)
	case catalog.KindMachine:
		t.machine(st, r.ID)
		t.automaticImages(st, st.Machines.Get(r.ID).GetSpec().GetContainer().GetImageId())
	case catalog.KindCheckpoint:
		t.checkpoint(st, r.ID)
	case catalog.KindVolume:
		t.volume(st, r.ID)
		t.automaticImages(st, st.Volumes.Get(r.ID).GetBase().GetImageId())
	case catalog.KindVolumeStatus:
		t.add(catalog.KindVolume, r.ID)
	case catalog.KindImage:
		t.add(catalog.KindImage, r.ID)
	case catalog.KindApp:
		t.app(st, r.ID)
		t.automaticImages(st, catalog.RevisionImages(st.Apps.Get(r.ID))...)
	case catalog.KindUsage:
		t.add(catalog.KindUsage, r.ID)
	case catalog.KindProject: // Its grants and quota decide whether instances may start.
		for app := range st.In(record.ProjectKey(st.Projects.Get(r.ID).GetMeta().GetName())).Apps.InProject() {
			t.add(catalog.KindApp, app.GetMeta().GetId())
		}
	}
}

// app adds an app, the jobs that it awaits, and the apps that depend on it.
func (t todo) app(st *catalog.State, id string) {
	t.add(catalog.KindApp, id)
	for job := range appplan.AwaitedJobs(st, st.Apps.Get(id)) {
		t.add(catalog.KindApp, job.GetMeta().GetId())
	}
	for app := range st.Dependents(st.Apps.Get(id)) {
		t.add(catalog.KindApp, app.GetMeta().GetId())
	}
}

func (t todo) server(st *catalog.State, id string) {
	if t.walked[id] == st {
		return
	}
	t.walked[id] = st
	t.add(catalog.KindServer, id)
	t.add(catalog.KindUsage, id)
	for m := range st.MachinesOn(id) {
		t.machine(st, m.GetMeta().GetId())
	}
	for v := range st.VolumesOn(id) {
		t.add(catalog.KindVolume, v.GetMeta().GetId())
		t.targets(st, v.GetMeta().GetId())
	}
	for i := range st.ImagesOn(id) {
		t.add(catalog.KindImage, i.GetMeta().GetId())
	}
	for c := range st.CheckpointsOn(id) {
		t.add(catalog.KindCheckpoint, c.GetMeta().GetId())
	}
	for m := range st.MachinesFailingOverTo(id) {
		t.add(catalog.KindMachine, m.GetMeta().GetId())
	}
	for m := range st.MachinesWithStandbyOn(id) {
		t.add(catalog.KindMachine, m.GetMeta().GetId())
	}
	for m := range st.MachinesUnprotectedBy(id) {
		t.add(catalog.KindMachine, m.GetMeta().GetId())
	}
	for m := range st.InstancesBoundTo(id) {
		t.machine(st, m.GetMeta().GetId())
	}
	for app := range st.AppsEverywhere() {
		t.app(st, app.GetMeta().GetId())
	}
}

func (t todo) machine(st *catalog.State, id string) {
	t.add(catalog.KindMachine, id)
	for c := range st.CheckpointsOf(id) {
		t.add(catalog.KindCheckpoint, c.GetMeta().GetId())
	}
	m := st.Machines.Get(id)
	if c := m.GetRun().GetResume().GetCheckpointId(); c != "" {
		t.checkpoint(st, c)
	}
	if c := m.GetInstanceOf(); c != nil {
		t.app(st, c.GetAppId())
	}
}

func (t todo) checkpoint(st *catalog.State, id string) {
	t.add(catalog.KindCheckpoint, id)
	if m := st.Checkpoints.Get(id).GetMachineId(); m != "" {
		t.add(catalog.KindMachine, m)
	}
}

// volume adds a volume to the set of records to plan. It also adds the volume's base, because a
// base can be removed only when no volume needs it.
func (t todo) volume(st *catalog.State, id string) {
	v := st.Volumes.Get(id)
	t.add(catalog.KindVolume, id)
	if parent := v.GetBase().GetVolumeId(); parent != "" {
		t.add(catalog.KindVolume, parent)
	}
	t.targets(st, id)
	for c := range st.CheckpointsWith(id) {
		t.add(catalog.KindCheckpoint, c.GetMeta().GetId())
	}
	// Queue the volume's base image only if the image is being removed. An image can be the base of
	// very many volumes, so planning it again whenever one of them changes would be too expensive.
	if i := st.Images.Get(v.GetBase().GetImageId()); i.GetRemoving() {
		t.add(catalog.KindImage, i.GetMeta().GetId())
	}
}

// targets adds the workloads that use a volume and have a failover target, which follows the replicas.
func (t todo) targets(st *catalog.State, volumeID string) {
	for m := range st.MachinesOf(volumeID) {
		if m.GetFailoverTarget() != nil {
			t.add(catalog.KindMachine, m.GetMeta().GetId())
		}
	}
}
