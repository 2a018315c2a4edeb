package app

import (
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

func TestAppLimitFlags(t *testing.T) {
	var flags appFlags
	cmd, spec := &cobra.Command{}, &argonv1.AppSpec{}
	flags.add(&session.Session{}, cmd)
	if err := cmd.ParseFlags([]string{"--writable-layer", "64MiB", "--pids-limit", "100"}); err != nil {
		t.Fatal(err)
	}
	err := flags.read(cmd, nil, spec)
	if c := spec.GetTemplate().GetContainer(); err != nil || c.GetWritableLayerBytes() != 64<<20 || c.GetPidsLimit() != 100 {
		t.Errorf("got %v, %v", c, err)
	}
}

func TestAppPlacementFlags(t *testing.T) {
	var flags appFlags
	cmd, spec := &cobra.Command{}, &argonv1.AppSpec{}
	flags.add(&session.Session{}, cmd)
	if err := cmd.ParseFlags([]string{"--pin", "--priority", "high", "--volume", "d:/d,only-on=a=1,class=ssd,only-on=b=2"}); err != nil {
		t.Fatal(err)
	}
	err := flags.read(cmd, nil, spec)
	storage := &argonv1.Storage{Class: "ssd", ServerLabels: map[string]string{"a": "1", "b": "2"}}
	if err != nil || spec.GetTemplate().GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER || spec.GetTemplate().GetPriority() != argonv1.Priority_PRIORITY_HIGH ||
		!proto.Equal(spec.GetVolumes()[0].GetStorage(), storage) {
		t.Errorf("%v, %v", spec, err)
	}
	if _, err := workload.ParseAppVolumes([]string{"d:/d,only-on=a"}); err == nil {
		t.Error("ParseAppVolumes accepted a label without a value")
	}
}

func TestJobFlagsNeedAJob(t *testing.T) {
	var flags appFlags
	cmd := &cobra.Command{}
	flags.add(&session.Session{}, cmd)
	if err := cmd.ParseFlags([]string{"--retries", "3"}); err != nil {
		t.Fatal(err)
	}
	for _, job := range []*argonv1.Job{nil, {}} {
		if err := flags.read(cmd, nil, &argonv1.AppSpec{Job: job}); (err == nil) != (job != nil) {
			t.Errorf("is a job = %v: got the error %v", job != nil, err)
		}
	}
}
