package tenancy

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// Each case updates an app whose only instance has four vCPUs, a writable layer and the volume data-1.
func TestUsageCoversTheWholeUpdate(t *testing.T) {
	for name, tt := range map[string]struct {
		spec *argonv1.AppSpec
		want Usage
	}{
		"a smaller instance":      {&argonv1.AppSpec{Instances: new(uint32(1))}, Usage{CPUs: 4, StorageBytes: 11}},
		"more, smaller instances": {&argonv1.AppSpec{Instances: new(uint32(4))}, Usage{CPUs: 7, StorageBytes: 41}},
		"new instance numbers":    {&argonv1.AppSpec{Everywhere: true}, Usage{CPUs: 6, StorageBytes: 41}},
	} {
		st := catalog.NewState()
		for _, id := range []string{"S", "T", "U"} {
			st.Servers.Put(id, &argonv1.Server{
				Meta: &argonv1.Meta{Id: id}, Roles: record.AllRoles(), Capabilities: []argonv1.Capability{record.CapContainers},
			})
		}
		tt.spec.Template = &argonv1.MachineSpec{Cpus: 1}
		tt.spec.Volumes = []*argonv1.AppVolume{{Name: "data-{instance}", SizeBytes: 10}}
		st.Apps.Put("A", &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "a"}, Spec: tt.spec})
		st.Volumes.Put("V", &catalogv1.Volume{Meta: &argonv1.Meta{Id: "V", Name: "data-1"}, SizeBytes: 10})
		st.Machines.Put("M", &catalogv1.Machine{
			Meta:       &argonv1.Meta{Id: "M", Name: "a-1"},
			Spec:       &argonv1.MachineSpec{Cpus: 4, Container: &argonv1.Container{WritableLayerBytes: 1}},
			InstanceOf: &argonv1.InstanceOf{AppId: "A", Number: 1}, Assignment: &catalogv1.Assignment{ServerId: "S"},
			Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
		})
		if got := UsageOf(st); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
		}
	}
}

// Usage must not grow when the agent or the controller carries out what admission has allowed.
func TestUsageCoversCheckpointsInAdvance(t *testing.T) {
	st := catalog.NewState()
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "m"}, Spec: &argonv1.MachineSpec{
		VolumeIds: []string{"V"}, CheckpointInterval: durationpb.New(time.Hour), CheckpointsKept: 1,
	}}
	disk := &catalogv1.Volume{Meta: &argonv1.Meta{Id: "V", Name: "v"}, SizeBytes: 10}
	st.Machines.Put("M", m)
	st.Volumes.Put("V", disk)
	want := UsageOf(st)
	for i, id := range []string{"kept", "next"} {
		n := uint32(i + 1)
		c := &catalogv1.Checkpoint{
			Meta: &argonv1.Meta{Id: id, Name: id}, MachineId: "M", MemoryVolumeId: id,
			Purpose: argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SCHEDULED,
			State:   argonv1.CheckpointState_CHECKPOINT_STATE_TAKING,
		}
		st.Checkpoints.Put(id, c)
		st.Volumes.Put(id, &catalogv1.Volume{Meta: c.GetMeta(), SizeBytes: workload.MemoryVolumeBytes(m)})
		requested := UsageOf(st)
		c.Snapshots, disk.Snapshots = map[string]uint32{"V": n}, append(disk.Snapshots, &argonv1.Snapshot{Id: n, SizeBytes: 10})
		if taken := UsageOf(st); requested != want || taken != want {
			t.Errorf("checkpoint %s changes the usage from %+v to %+v, and then to %+v", id, want, requested, taken)
		}
	}
	// The successors of both checkpoints will be as large as the disk.
	disk.SizeBytes += 100
	if got := UsageOf(st).StorageBytes; got != want.StorageBytes+300 {
		t.Errorf("a disk that grows by 100 bytes changes the usage from %d to %d", want.StorageBytes, got)
	}
}

// Instances can take an hour to stop. If a project could exchange them for new ones while it is over its quota, it
// would gain more with each exchange.
func TestStoppingInstancesCannotBeExchangedOverQuota(t *testing.T) {
	app := func(instances uint32) *catalogv1.App {
		spec := &argonv1.AppSpec{Instances: &instances, Template: &argonv1.MachineSpec{Cpus: 1}}
		return &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "a"}, Spec: spec}
	}
	st := catalog.NewState()
	st.Apps.Put("A", app(0))
	st.Machines.Put("M", &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "a-1"}, Spec: &argonv1.MachineSpec{Cpus: 15},
		InstanceOf: &argonv1.InstanceOf{AppId: "A", Number: 1}, Assignment: &catalogv1.Assignment{ServerId: "S"},
		Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_REMOVED},
	})
	next := st.Clone()
	next.Apps.Put("A", app(15))
	before, after := UsageChange(st, next, []catalog.Write{{Old: app(0), New: app(15)}})
	for limit, admitted := range map[uint64]bool{8: false, 15: true} {
		if _, err := CheckQuota(&argonv1.Quota{Cpus: &limit}, before, after); (err == nil) != admitted {
			t.Errorf("quota of %d vCPUs: got %v", limit, err)
		}
	}
}

// Server S ran instance 3 before it was drained.
func TestReturningServerReusesVolumes(t *testing.T) {
	st, s := catalog.NewState(), &argonv1.Server{Meta: &argonv1.Meta{Id: "S"}, Roles: record.AllRoles()}
	record.SetCapability(s, record.CapContainers, true)
	app := &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "a"}, Spec: &argonv1.AppSpec{
		Everywhere: true, Volumes: []*argonv1.AppVolume{{Name: "data-{instance}", SizeBytes: 10}},
	}}
	st.Servers.Put("S", s)
	st.Apps.Put("A", app)
	st.Volumes.Put("V", &catalogv1.Volume{Meta: &argonv1.Meta{Id: "V", Name: "data-3"}, SizeBytes: 10})
	for _, s.Drain = range []*argonv1.Drain{{}, nil} {
		if got := UsageOf(st).StorageBytes; got != 10 {
			t.Errorf("drained = %v: got %d bytes, want 10", s.GetDrain() != nil, got)
		}
	}
	if got := appplan.Slots(st, app); len(got) != 1 || got[0].Number != 3 {
		t.Errorf("got the slots %v, want instance 3", got)
	}
}

func TestUsageCoversTheSuccessorOfARemovedVolume(t *testing.T) {
	st := catalog.NewState()
	spec := &argonv1.AppSpec{Instances: new(uint32(1)), Volumes: []*argonv1.AppVolume{{Name: "data"}}}
	st.Apps.Put("A", &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "a"}, Spec: spec})
	st.Volumes.Put("V", &catalogv1.Volume{Meta: &argonv1.Meta{Id: "V", Name: "data"}, SizeBytes: 10, Removing: true})
	if got := UsageOf(st).StorageBytes; got < appplan.NewVolumeBytes {
		t.Errorf("got %d bytes, want at least those of a new volume", got)
	}
	// A share is an app that is removed together with its volume, which must work in a project that is over its quota.
	st.Apps.Put("A", &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "a"}, Spec: spec, Desired: argonv1.DesiredState_DESIRED_STATE_REMOVED})
	if got := UsageOf(st).StorageBytes; got != 10 {
		t.Errorf("got %d bytes while the app is being removed too, want only the 10 of the old volume", got)
	}
}

// Both local volumes are on S, so T needs a third one when its drain ends.
func TestUsageCoversTheVolumeOfADrainedServer(t *testing.T) {
	st := catalog.NewState()
	for _, id := range []string{"S", "T"} {
		st.Servers.Put(id, &argonv1.Server{
			Meta: &argonv1.Meta{Id: id}, Roles: record.AllRoles(), Capabilities: []argonv1.Capability{record.CapContainers},
		})
	}
	st.Apps.Put("A", &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "a"}, Spec: &argonv1.AppSpec{
		Everywhere: true, Volumes: []*argonv1.AppVolume{{Name: "data-{instance}", SizeBytes: 10, Local: true}},
	}})
	for _, name := range []string{"data-1", "data-2"} {
		st.Volumes.Put(name, &catalogv1.Volume{
			Meta: &argonv1.Meta{Id: name, Name: name}, SizeBytes: 10,
			Store: argonv1.VolumeStore_VOLUME_STORE_LOCAL, Replicas: []*argonv1.Replica{{ServerId: "S"}},
		})
	}
	for _, drain := range []*argonv1.Drain{{}, nil} {
		st.Servers.Get("T").Drain = drain
		if got := UsageOf(st).StorageBytes; got != 30 {
			t.Errorf("drained = %v: got %d bytes, want 30", drain != nil, got)
		}
	}
}

func TestUsageCoversAStandby(t *testing.T) {
	st := catalog.NewState()
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "m"}, Spec: &argonv1.MachineSpec{
		Cpus: 2, MemoryBytes: 16 << 20, OnFailure: argonv1.FailoverPolicy_FAILOVER_POLICY_CONTINUE,
	}}
	st.Machines.Put("M", m)
	primary, standby := placement.NeedOf(m), placement.StandbyNeed(m)
	if got := UsageOf(st); got.CPUs != 4 || got.MemoryBytes != primary.MemoryBytes+standby.MemoryBytes {
		t.Errorf("got %+v, but the servers reserve %+v and %+v", got, primary, standby)
	}
}
