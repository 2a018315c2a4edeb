package apps

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

func TestProgress(t *testing.T) {
	const one = "desired:DESIRED_STATE_RUNNING desired_instances:1 instances{}"
	for _, c := range []struct{ spec, status, pending, failure string }{
		{"", one + " healthy:1", "", ""},
		{"", one, "0 of 1 instances healthy", ""},
		{"", one + " healthy:1 updating:true", "updating", ""},
		{"", one + ` healthy:1 failed_update{rolled_back:true reason:"crash"}`, "", "update failed: crash; the next update or restart clears this failure"},
		{"", `instances{status{assigned_server_id:"A"}}`, "stopping", ""},
		{"", one + " instances{status{crashes:2 state:MACHINE_STATE_FAILED}}", "", "an instance is in a crash loop"},
		{"job{}", one, "0 of 1 tasks done", ""},
		{"job{}", one + " run:1 run_ended{} failed:1", "", "1 of 1 tasks failed"},
		{`job{schedule:"@daily"}`, one, "", ""},
	} {
		app := &argonv1.App{}
		if err := prototext.Unmarshal(fmt.Appendf(nil, "spec{%s} status{%s}", c.spec, c.status), app); err != nil {
			t.Fatal(err)
		}
		if pending, failure := progress(app); pending != c.pending || failure != c.failure {
			t.Errorf("%v: got %q and %q, want %q and %q", app, pending, failure, c.pending, c.failure)
		}
	}
}

func TestInstanceFailure(t *testing.T) {
	for _, tt := range []struct {
		status        *argonv1.MachineStatus
		failure, want string
	}{
		{&argonv1.MachineStatus{}, "no such file", "instance 0 has failed: no such file"},
		{&argonv1.MachineStatus{Crashes: 1}, "exited", ""},
		{&argonv1.MachineStatus{DiskSizes: []*argonv1.DiskSize{{VolumeId: "v", Error: "full"}}}, "", "the online resize of volume v has failed: full"},
	} {
		m := &argonv1.Machine{Status: tt.status}
		schema.SetConditions(m, "", tt.failure)
		if got := instanceFailure(&argonv1.AppStatus{Instances: []*argonv1.Machine{m}}); got != tt.want {
			t.Errorf("%v: got %q, want %q", tt.status, got, tt.want)
		}
	}
}
