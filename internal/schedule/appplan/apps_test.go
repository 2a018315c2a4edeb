package appplan

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// parse reads a message in the protobuf text format.
func parse[T any, P interface {
	*T
	proto.Message
}](t *testing.T, text string) P {
	t.Helper()
	m := P(new(T))
	if err := prototext.Unmarshal([]byte(text), m); err != nil {
		t.Fatalf("parse %s: %v", text, err)
	}
	return m
}

func app(t *testing.T, spec string) *catalogv1.App {
	t.Helper()
	return parse[catalogv1.App](t, `meta {id: "g" name: "web"} revision: 4 spec {`+spec+`}`)
}

// testState returns a catalog with two servers, a network and two volumes. Server "a" is in zone
// east, and server "b" is in zone west with the label disk=fast. Volume data-1 is local to "b", and
// volume data-2 is used by the machine "other".
func testState(t *testing.T) *catalog.State {
	st := catalog.NewState()
	st.Servers.Put("a", parse[argonv1.Server](t, `meta {id: "a" name: "a"} zone: "east" roles: [ROLE_COMPUTE, ROLE_STORE, ROLE_VOTE] capabilities: CAPABILITY_CONTAINERS`))
	st.Servers.Put("b", parse[argonv1.Server](t, `meta {id: "b" name: "b" labels {key: "disk" value: "fast"}} zone: "west" roles: [ROLE_COMPUTE, ROLE_STORE, ROLE_VOTE] capabilities: CAPABILITY_CONTAINERS`))
	st.Networks.Put("n", parse[catalogv1.Network](t, `meta {id: "n" name: "default"} spec {overlay {subnets: "10.7.0.0/24"}}`))
	st.Volumes.Put("v1", parse[catalogv1.Volume](t, `meta {id: "v1" name: "data-1"} store: VOLUME_STORE_LOCAL replicas {server_id: "b"}`))
	st.Volumes.Put("v2", parse[catalogv1.Volume](t, `meta {id: "v2" name: "data-2"}`))
	st.Machines.Put("m", parse[catalogv1.Machine](t, `meta {id: "m" name: "other"} spec {volume_ids: "v2"}`))
	return st.Relink()
}

func TestSlots(t *testing.T) {
	for spec, want := range map[string]string{
		`instances: 2`:                  "[{1 } {2 }]",
		`job {tasks: 3}`:                "[{1 } {2 } {3 }]",
		`everywhere: true`:              "[{1 a} {2 b}]",
		`everywhere: true zone: "west"`: "[{1 b}]",
		`everywhere: true server_labels {key: "disk" value: "fast"}`: "[{1 b}]",
		`everywhere: true server_labels {key: "disk" value: "slow"}`: "[]",
		`everywhere: true volumes {name: "data-{instance}"}`:         "[{1 b} {2 a}]",
	} {
		if got := fmt.Sprint(Slots(testState(t), app(t, spec))); got != want {
			t.Errorf("Slots(%s) = %s, want %s", spec, got, want)
		}
	}
}

func TestName(t *testing.T) {
	for spec, want := range map[string]string{`singleton: true`: "web", `instances: 2`: "web-2"} {
		if got := Name(app(t, spec), 2); got != want {
			t.Errorf("Name(%s) = %s, want %s", spec, got, want)
		}
	}
}

func TestNewVolume(t *testing.T) {
	for spec, want := range map[string]string{
		`name: "d-{instance}"`:                "d-3 10737418240 2 VOLUME_STORE_UNSPECIFIED",
		`name: "d" size_bytes: 5 replicas: 3`: "d 5 3 VOLUME_STORE_UNSPECIFIED",
		`name: "d" size_bytes: 5 local: true`: "d 5 1 VOLUME_STORE_LOCAL",
	} {
		v := NewVolume(catalog.NewState(), parse[argonv1.AppVolume](t, spec), 3)
		if got := fmt.Sprintf("%s %d %d %v", v.GetMeta().GetName(), v.GetSizeBytes(), v.GetDesiredReplicas(), v.GetStore()); got != want {
			t.Errorf("NewVolume(%s) = %s, want %s", spec, got, want)
		}
	}
}

func TestApplySpec(t *testing.T) {
	st := testState(t)
	g := app(t, `template {networks {network_id: "n"} container {arguments: "id={instance}" environment: "N={instance}"}}
		volumes {name: "data-{instance}" path: "/data" read_only: true}`)
	before := proto.CloneOf(g)
	newInstance := func(number int) *catalogv1.Machine {
		return parse[catalogv1.Machine](t, fmt.Sprintf(`meta {id: "c"} kind: WORKLOAD_KIND_CONTAINER instance_of {number: %d} spec {networks {network_id: "n" addresses: "10.7.0.77"}}`, number))
	}
	m := newInstance(1)
	if err := ApplySpec(st, g, m); err != nil {
		t.Fatal(err)
	}
	want := parse[argonv1.Container](t, `arguments: "id=1" environment: "N=1" mounts {path: "/data" read_only: true}`)
	if !proto.Equal(m.GetSpec().GetContainer(), want) || !slices.Equal(m.GetSpec().GetVolumeIds(), []string{"v1"}) || m.GetInstanceOf().GetRevision() != 4 {
		t.Errorf("instance = %v", m)
	}
	if got := m.GetSpec().GetOnFailure(); got != argonv1.FailoverPolicy_FAILOVER_POLICY_STAY {
		t.Errorf("failover policy with a local volume = %v, want stay", got)
	}
	if got := m.GetSpec().GetNetworks()[0].GetAddresses(); !slices.Equal(got, []string{"10.7.0.77"}) {
		t.Errorf("addresses = %v, want the previous address", got)
	}
	if !proto.Equal(g, before) {
		t.Errorf("ApplySpec changed the app to %v", g)
	}
	for number, want := range map[int]string{2: "volume data-2 belongs to other and cannot be used by this instance", 3: "volume data-3 does not exist"} {
		if err := ApplySpec(st, g, newInstance(number)); err == nil || err.Error() != want {
			t.Errorf("instance %d: error %v, want %q", number, err, want)
		}
	}
}

func TestMaxUnavailable(t *testing.T) {
	for _, tt := range []struct {
		spec         string
		copies, want int
	}{{"", 1, 1}, {"", 19, 1}, {"", 50, 5}, {"min_available: 2", 5, 3}, {"min_available: 9", 5, 1}} {
		if got := MaxUnavailable(app(t, tt.spec), tt.copies); got != tt.want {
			t.Errorf("MaxUnavailable(%q, %d) = %d, want %d", tt.spec, tt.copies, got, tt.want)
		}
	}
}

func TestSameRuntimeAndCanReload(t *testing.T) {
	const current = `container {reload_signal: "SIGHUP" secrets {path: "/k" version: 1} secrets {variable: "K" version: 1}}`
	for _, tt := range []struct {
		name, next    string
		same, reloads bool
	}{
		{"priority", current + ` priority: PRIORITY_HIGH`, true, true},
		{"memory", current + ` memory_bytes: 1`, false, false},
		{"secret file", strings.Replace(current, `"/k" version: 1`, `"/k" version: 2`, 1), false, true},
		{"secret variable", strings.Replace(current, `"K" version: 1`, `"K" version: 2`, 1), false, false},
	} {
		is, next := parse[argonv1.MachineSpec](t, current), parse[argonv1.MachineSpec](t, tt.next)
		if same, hears := SameRuntime(is, next), CanReload(is, next); same != tt.same || hears != tt.reloads {
			t.Errorf("%s: SameRuntime = %v, CanReload = %v, want %v and %v", tt.name, same, hears, tt.same, tt.reloads)
		}
	}
}

func TestSameInstances(t *testing.T) {
	const volume = `volumes {name: "d" path: "/d"} `
	for spec, want := range map[string]bool{
		volume + `instances: 5 zone: "east" min_available: 2`:                              true,
		volume + `update_deadline {seconds: 9} on_update_failure: ON_UPDATE_FAILURE_PAUSE`: true,
		`volumes {name: "d" path: "/d" size_bytes: 9}`:                                     true,
		`volumes {name: "d" path: "/d" read_only: true}`:                                   false,
		volume + `template {memory_bytes: 1}`:                                              false,
	} {
		if got := SameInstances(app(t, volume).GetSpec(), app(t, spec).GetSpec()); got != want {
			t.Errorf("SameInstances(%s) = %v, want %v", spec, got, want)
		}
	}
}

func TestRollsBack(t *testing.T) {
	const volume = `volumes {name: "d"} `
	for _, tt := range []struct {
		current, previous string
		want              bool
	}{
		{"", "", true},
		{volume, "", false},
		{"", volume, false},
		{volume + "on_update_failure: ON_UPDATE_FAILURE_ROLLBACK", volume, true},
		{volume, volume + "on_update_failure: ON_UPDATE_FAILURE_ROLLBACK", false},
		{"on_update_failure: ON_UPDATE_FAILURE_PAUSE", "", false},
	} {
		if got := RollsBack(app(t, tt.current).GetSpec(), app(t, tt.previous).GetSpec()); got != tt.want {
			t.Errorf("RollsBack(%q, %q) = %v, want %v", tt.current, tt.previous, got, tt.want)
		}
	}
}

func TestRolledBack(t *testing.T) {
	const kept = `instances: 5 allow_messaging: "billing" update_deadline {seconds: 600} on_update_failure: ON_UPDATE_FAILURE_PAUSE `
	got := RolledBack(app(t, kept+`template {cpus: 2}`).GetSpec(), app(t, `instances: 1 template {cpus: 1}`).GetSpec())
	if want := app(t, kept+`template {cpus: 1}`).GetSpec(); !proto.Equal(got, want) {
		t.Errorf("RolledBack = %v, want %v", got, want)
	}
}

func TestTaskState(t *testing.T) {
	g := app(t, `job {retries: 1}`)
	g.Run = 2
	for task, want := range map[string]TaskPhase{
		`instance_of {run: 1 result {}}`:                            TaskPending,
		`instance_of {run: 2} run {desired: DESIRED_STATE_RUNNING}`: TaskRunning,
		`instance_of {run: 2} run {desired: DESIRED_STATE_STOPPED}`: TaskPending,
		`instance_of {run: 2 attempts: 1 result {}}`:                TaskDone,
		`instance_of {run: 2 attempts: 1 result {code: 1}}`:         TaskPending,
		`instance_of {run: 2 attempts: 2 result {code: 1}}`:         TaskFailed,
	} {
		if got := TaskState(g, parse[catalogv1.Machine](t, task)); got != want {
			t.Errorf("TaskState(%s) = %d, want %d", task, got, want)
		}
	}
}

func TestSchedule(t *testing.T) {
	for _, bad := range [][2]string{{"nightly", ""}, {"0 3 * * *", "Mars/Olympus"}, {"0 0 30 2 *", ""}} {
		if CheckSchedule(bad[0], bad[1]) == nil {
			t.Errorf("CheckSchedule(%q, %q) accepts an invalid schedule", bad[0], bad[1])
		}
	}
	g := app(t, `job {schedule: "0 3 * * *" time_zone: "Europe/Berlin"}`)
	g.Meta.Created = timestamppb.New(time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC))
	for _, tt := range []struct {
		began *timestamppb.Timestamp
		want  time.Time
	}{
		{nil, time.Date(2026, 1, 2, 2, 0, 0, 0, time.UTC)},
		{timestamppb.New(time.Date(2026, 7, 1, 1, 0, 0, 0, time.UTC)), time.Date(2026, 7, 2, 1, 0, 0, 0, time.UTC)},
	} {
		g.RunStarted = tt.began
		if got, err := Due(g); err != nil || !got.Equal(tt.want) {
			t.Errorf("Due after %v = %v, %v, want %v", tt.began, got, err, tt.want)
		}
	}
}

func TestIsSurplus(t *testing.T) {
	second := parse[catalogv1.Machine](t, `instance_of {app_id: "g" number: 2}`)
	for fields, want := range map[string]bool{
		`spec {instances: 2}`:                                false,
		`spec {instances: 1}`:                                true,
		`spec {instances: 2} desired: DESIRED_STATE_REMOVED`: true,
	} {
		st := testState(t)
		st.Apps.Put("g", parse[catalogv1.App](t, `meta {id: "g"} `+fields))
		if got := IsSurplus(st, second); got != want || IsSurplus(st, &catalogv1.Machine{}) {
			t.Errorf("%s: got %t for the second instance, want %t, and false for a machine", fields, got, want)
		}
	}
}

func TestInstanceNumber(t *testing.T) {
	for _, tt := range []struct {
		mount, volume string
		want          uint32
	}{
		{"data", "data", 1},
		{"data", "data1", 0},
		{"d-{instance}", "d-12", 12},
		{"d-{instance}", "d-", 0},
		{"d-{instance}", "d-0", 0},
		{"d-{instance}", "d-01", 0},
		{"{instance}0", "120", 12},
		{"{instance}{instance}x", "1212x", 12},
		{"{instance}{instance}x", "121x", 0},
	} {
		if n, ok := instanceNumber(&argonv1.AppVolume{Name: tt.mount}, tt.volume); ok != (tt.want > 0) || ok && n != tt.want {
			t.Errorf("mount %s, volume %s: got %d, %v", tt.mount, tt.volume, n, ok)
		}
	}
}
