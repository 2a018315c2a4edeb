package tasks

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func parse[M proto.Message](t *testing.T, m M, text string) M {
	t.Helper()
	if err := prototext.Unmarshal([]byte(text), m); err != nil {
		t.Fatal(err)
	}
	return m
}

func TestDetachedOutcomes(t *testing.T) {
	for _, c := range []struct {
		procedure string
		want      argonv1.TaskState
		subject   string
	}{
		{argonv1connect.MachineServiceStartMachineProcedure, running, `run{desired:DESIRED_STATE_RUNNING}`},
		{argonv1connect.MachineServiceStartMachineProcedure, failed, `run{desired:DESIRED_STATE_RUNNING} status{state:MACHINE_STATE_FAILED}`},
		{argonv1connect.MachineServiceStartMachineProcedure, succeeded, `run{desired:DESIRED_STATE_RUNNING paused:true} status{state:MACHINE_STATE_PAUSED}`},
		{argonv1connect.MachineServiceStartMachineProcedure, canceled, `run{desired:DESIRED_STATE_STOPPED}`},
		{argonv1connect.MachineServiceRestartMachineProcedure, running, `run{desired:DESIRED_STATE_RUNNING} assignment{server_id:"a" epoch:1 move{from_server_id:"a" epoch:1}} status{state:MACHINE_STATE_RUNNING server_id:"a" epoch:1}`},
		{argonv1connect.MachineServiceRestartMachineProcedure, succeeded, `assignment{server_id:"a" epoch:2} status{state:MACHINE_STATE_RUNNING server_id:"a" epoch:2}`},
		{argonv1connect.MachineServiceStopMachineProcedure, running, `assignment{server_id:"a"} status{state:MACHINE_STATE_STOPPED}`},
		{argonv1connect.MachineServiceStopMachineProcedure, succeeded, `status{state:MACHINE_STATE_STOPPED}`},
		{argonv1connect.MachineServiceMigrateMachineProcedure, running, `assignment{migration{id:"2"}}`},
		{argonv1connect.MachineServiceMigrateMachineProcedure, succeeded, `assignment{migration{id:"3"} last_migration{id:"2"}}`},
		{argonv1connect.MachineServiceMigrateMachineProcedure, failed, `assignment{last_migration{id:"2" failure:"timeout"}}`},
		{argonv1connect.ResourceServiceUpdateResourceProcedure + "#app", running, `revision:2 updating:true`},
		{argonv1connect.ResourceServiceUpdateResourceProcedure + "#app", succeeded, `revision:2`},
		{argonv1connect.ResourceServiceUpdateResourceProcedure + "#app", canceled, `revision:3 history{revision:2}`},
		{argonv1connect.ResourceServiceUpdateResourceProcedure + "#app", failed, `revision:3 history{revision:2 failure:"unhealthy"}`},
		{argonv1connect.VolumeServiceScrubVolumeProcedure, running, `scrub{requested:2 finished:1}`},
		{argonv1connect.VolumeServiceScrubVolumeProcedure, failed, `scrub{requested:2 finished:2 unresolved:1}`},
		{argonv1connect.VolumeServiceFlattenVolumeProcedure, running, `base{flattening:true}`},
		{argonv1connect.VolumeServiceFlattenVolumeProcedure, running, `base{flattening:true} damaged_ranges{end:4096}`},
		{argonv1connect.VolumeServiceFlattenVolumeProcedure, failed, `meta{id:"x"} replicas{id:1 server_id:"a"} base{flattening:true} damaged_ranges{end:4096}`},
		{argonv1connect.VolumeServiceFlattenVolumeProcedure, succeeded, `damaged_ranges{end:4096}`},
		{argonv1connect.ResourceServiceUpdateResourceProcedure + "#volume", running, `move{store:"2"}`},
		{argonv1connect.ResourceServiceUpdateResourceProcedure + "#volume", failed, `move{store:"2"} damaged_ranges{end:4096}`},
		{argonv1connect.ResourceServiceUpdateResourceProcedure + "#volume", succeeded, `store_name:"2"`},
		{argonv1connect.ResourceServiceUpdateResourceProcedure + "#volume", canceled, `store_name:"1"`},
		{argonv1connect.SnapshotServiceRollBackProcedure, running, `rollback_to:1`},
	} {
		st := resourcetest.NewState("a")
		task := &argonv1.Task{Procedure: c.procedure, Kind: operations[c.procedure].kind, SubjectId: "x", Attempt: "2", State: running}
		if got := advance(st, task); got.GetState() != canceled {
			t.Errorf("task without a subject: %v", got)
		}
		switch task.GetKind() {
		case catalog.KindMachine:
			st.Machines.Put("x", parse(t, &catalogv1.Machine{}, c.subject))
		case catalog.KindApp:
			st.Apps.Put("x", parse(t, &catalogv1.App{}, c.subject))
		case catalog.KindVolume:
			st.Volumes.Put("x", parse(t, &catalogv1.Volume{}, c.subject))
			st.Usage.Put("a", parse(t, &argonv1.Usage{}, `replicas{volume_id:"x" replica_id:1 base_damaged:true}`))
		}
		if got := advance(st, task); got.GetState() != c.want {
			t.Errorf("with %s: got %v, want %v", c.subject, got, c.want)
		}
	}
}

func TestTaskFailsWithItsDaemon(t *testing.T) {
	task := parse(t, &argonv1.Task{}, `meta{created_revision:5} state:TASK_STATE_RUNNING runner{server_id:"a" run_id:"this"}`)
	for lease, want := range map[string]argonv1.TaskState{
		`server_id:"a" run_id:"this" revision:6`:     running,
		`server_id:"a" run_id:"previous" revision:4`: running,
		`server_id:"a" run_id:"next" revision:6`:     failed,
		`server_id:"b"`:                              failed,
	} {
		st, l := resourcetest.NewState(), parse(t, &argonv1.Lease{}, lease)
		st.Leases.Put(l.GetServerId(), l)
		if got := advance(st, task).GetState(); got != want {
			t.Errorf("with lease %s: got %v, want %v", lease, got, want)
		}
	}
}

func TestBusyProjectEvictsItsOwnHistory(t *testing.T) {
	st := catalog.NewState()
	st.Tasks.Put("old", &argonv1.Task{State: failed})
	for i := range int64(maxHistory) {
		st.Tasks.Put(fmt.Sprint(i), &argonv1.Task{State: succeeded, InProject: true, Ended: &timestamppb.Timestamp{Seconds: i + 1}})
	}
	if p := PlanPass(nil, st, time.Time{}); p.Active || len(p.Expired) != 1 || p.Expired[0] != st.Tasks.Get("0") {
		t.Errorf("pass = %+v", p)
	}
}

func TestReadable(t *testing.T) {
	st := catalog.NewState()
	st.Projects.Put("r", parse(t, &catalogv1.Project{}, `meta{name:"red" created_revision:5}`))
	rights := authz.Rights{Projects: map[string]authz.Role{"": authz.Admin, "red": authz.Viewer}}
	for task, want := range map[string]bool{
		`in_project:false`: false,
		`in_project:true`:  true,
		`in_project:true meta{project:"red" created_revision:6}`:  true,
		`in_project:true meta{project:"red" created_revision:4}`:  false,
		`in_project:true meta{project:"blue" created_revision:6}`: false,
	} {
		if got := Readable(st, rights, parse(t, &argonv1.Task{}, task)); got != want {
			t.Errorf("Readable(%s) = %v", task, got)
		}
	}
}

func TestRunningTasksAreLimitedPerProject(t *testing.T) {
	task := func(project string) *argonv1.Task {
		return &argonv1.Task{Meta: &argonv1.Meta{Project: project}, InProject: true, State: running, SubjectId: "other"}
	}
	st := catalog.NewState()
	for i := range maxRunning {
		st.Tasks.Put(fmt.Sprint(i), task("shop"))
	}
	for project, want := range map[string]int{"shop": 0, "lab": 1} {
		if got := len(startedTasks(st, task(project), nil)); got != want {
			t.Errorf("project %s starts %d tasks, want %d", project, got, want)
		}
	}
}

func TestBlockedRolloutEnds(t *testing.T) {
	for _, c := range []struct {
		app  string
		age  time.Duration
		ends bool
	}{
		{`problem:"no capacity"`, time.Minute, false},
		{`problem:"no capacity"`, time.Hour, true},
		{`waiting_for:"job migrate"`, time.Hour, true},
		{`waiting_for:"job migrate" spec{update_deadline{seconds:7200}}`, time.Hour, false},
		{``, time.Hour, false},
	} {
		st, task := catalog.NewState(), parse(t, &argonv1.Task{}, `meta{created{}} subject_id:"g" attempt:"2"`)
		task.State, task.Procedure = running, argonv1connect.ResourceServiceUpdateResourceProcedure+"#app"
		st.Tasks.Put("t", task)
		st.Apps.Put("g", parse(t, &catalogv1.App{}, "revision:2 updating:true "+c.app))
		ended := PlanPass(nil, st, time.Unix(0, 0).Add(c.age)).Ended
		if (len(ended) == 1 && ended[0].GetState() == failed) != c.ends {
			t.Errorf("%+v: ended tasks: %v", c, ended)
		}
	}
}
