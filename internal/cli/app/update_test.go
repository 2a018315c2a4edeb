package app

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/secret"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

func TestParseVolumeModes(t *testing.T) {
	for spec, want := range map[string]string{
		"d:/data":             "/data false",
		"d:/data:rw":          "/data false",
		"d:/data:ro":          "/data true",
		"d:/data,ro":          "/data true",
		"d:/data:ro,size=1G":  "/data true",
		"d:/data:z":           "unknown mode",
		"d:/data:":            "unknown mode",
		"d:/data:ro:z":        "unknown mode",
		"d:/data:ro,z":        "unknown option",
		"d:/data:ro,rw":       "mutually exclusive",
		"d:/data,class=a:ro":  "must directly follow the path",
		"d:/data,ro=false":    "takes no value",
		"d:/data,local=false": "takes no value",
		"/srv/d:/data":        "host directory",
		"./d:/data":           "host directory",
		"d::ro":               "want NAME:PATH",
	} {
		list, err := workload.ParseAppVolumes([]string{spec})
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(list[0].GetPath(), " ", list[0].GetReadOnly())
		}
		if !strings.Contains(got, want) {
			t.Errorf("--volume %s: got %q, want %q", spec, got, want)
		}
	}
	for spec, want := range map[string]string{"k:/etc/k:ro": "/etc/k", "k:/etc/k:rw": "", "k:/etc/k:0400": "", "k:ro": ""} {
		uses, err := secret.ParseFiles([]string{spec})
		if (err == nil) != (want != "") || err == nil && uses[0].GetPath() != want {
			t.Errorf("--secret %s: got %v, %v, want path %q", spec, uses, err, want)
		}
	}
}

func TestWaitForSlowUpdate(t *testing.T) {
	start := time.Now()
	for _, tt := range []struct {
		name                      string
		deadline, timeout, waited time.Duration
		paused                    bool
		wantErr                   string
	}{
		{name: "within the deadline", deadline: time.Hour, waited: 50 * time.Minute},
		{name: "paused", paused: true, wantErr: "not rolled back"},
		{name: "paused, within the timeout", paused: true, timeout: 10 * time.Minute, waited: 5 * time.Minute},
		{name: "paused, after the timeout", paused: true, timeout: 10 * time.Minute, waited: 11 * time.Minute, wantErr: "after 10m"},
	} {
		v := &argonv1.App{Spec: &argonv1.AppSpec{UpdateDeadline: durationpb.New(tt.deadline)}, Status: &argonv1.AppStatus{
			DesiredInstances: 1, Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, Updating: true, UpdatePaused: tt.paused,
		}}
		w := &appWait{name: "db", flags: cliflag.Wait{Timeout: tt.timeout}, started: start, changed: start, lastProgress: progressLine(v)}
		done, err := w.check(v, start.Add(tt.waited))
		if done || (err != nil) != (tt.wantErr != "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: judge = %v, %v, want error %q", tt.name, done, err, tt.wantErr)
		}
	}
}

// The error from a failed online volume resize stays visible, and repeating the update command
// checks the resize again.
func TestFailedResizeIsReportedAgain(t *testing.T) {
	status := &argonv1.MachineStatus{DiskSizes: []*argonv1.DiskSize{
		{VolumeId: "a", SizeBytes: 2 << 30},
		{VolumeId: "b-1", SizeBytes: 2 << 30, Error: "no resize2fs"},
	}}
	status.InstanceOf = &argonv1.InstanceOf{Number: 1}
	view := &argonv1.App{Status: &argonv1.AppStatus{Instances: []*argonv1.Machine{{Status: status}}}}
	for flag, want := range map[string]int{"b-{instance}:/b,size=2GiB": 1, "b-{instance}:/b": 0, "a:/a,size=2GiB": 0} {
		if got := failedResizes([]string{flag}, view); len(got) != want {
			t.Errorf("--volume %s: got resizes %v, want %d", flag, got, want)
		}
	}
	if got := instanceReason(status); !strings.Contains(got, "no resize2fs") {
		t.Errorf("reason = %q, want the resize error", got)
	}
}
