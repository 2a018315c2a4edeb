package apiview

import (
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

const (
	removing = argonv1.ReplicaState_REPLICA_STATE_REMOVING

	healthy      = argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY
	beingCreated = argonv1.VolumeHealth_VOLUME_HEALTH_CREATING
	beingRemoved = argonv1.VolumeHealth_VOLUME_HEALTH_REMOVING
)

func TestMachineIsStoppingUntilUnassigned(t *testing.T) {
	for server, want := range map[string]argonv1.MachineState{
		"a": argonv1.MachineState_MACHINE_STATE_STOPPING,
		"":  argonv1.MachineState_MACHINE_STATE_STOPPED,
	} {
		m := &catalogv1.Machine{
			Assignment: &catalogv1.Assignment{ServerId: server},
			Status:     &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_STOPPED},
		}
		if got := Machine(resourcetest.NewState("a"), m).GetStatus().GetState(); got != want {
			t.Errorf("assigned to %q: got %v, want %v", server, got, want)
		}
	}
}

func TestVolumeHealth(t *testing.T) {
	replica := func(server string, state argonv1.ReplicaState) *argonv1.Replica {
		return &argonv1.Replica{ServerId: server, State: state}
	}
	type replicas = []*argonv1.Replica
	for name, c := range map[string]struct {
		alive    []string
		volume   *catalogv1.Volume
		health   argonv1.VolumeHealth
		contains string
	}{
		"healthy":                   {[]string{"a", "b"}, &catalogv1.Volume{Replicas: replicas{replica("a", resourcetest.InSync), replica("b", resourcetest.InSync)}}, healthy, ""},
		"creating":                  {[]string{"a", "b"}, &catalogv1.Volume{Replicas: replicas{replica("a", creating)}}, beingCreated, "created on a"},
		"files missing":             {[]string{"a"}, &catalogv1.Volume{Replicas: replicas{{ServerId: "a", State: resourcetest.InSync, Reason: record.ReasonMissing}}}, unavailable, "on a are missing"},
		"nowhere":                   {[]string{"a"}, &catalogv1.Volume{}, beingCreated, "add servers"},
		"local without a replica":   {[]string{"a"}, &catalogv1.Volume{Store: argonv1.VolumeStore_VOLUME_STORE_LOCAL}, unavailable, "[REMOVE_LOST volume"},
		"local on a removed server": {[]string{"a"}, &catalogv1.Volume{Store: argonv1.VolumeStore_VOLUME_STORE_LOCAL, Replicas: replicas{replica("x", resourcetest.InSync)}}, unavailable, "[REMOVE_LOST volume"},
		"image gone":                {[]string{"a"}, &catalogv1.Volume{Base: &argonv1.Base{ImageId: "I"}}, beingCreated, "image no longer exists"},
		"one server down":           {[]string{"a"}, &catalogv1.Volume{Replicas: replicas{replica("a", resourcetest.InSync), replica("b", resourcetest.InSync)}}, degraded, "start server b"},
		"resyncing":                 {[]string{"a", "b"}, &catalogv1.Volume{Replicas: replicas{replica("a", resourcetest.InSync), replica("b", outOfSync)}}, degraded, "copied to b"},
		"out of sync and down":      {[]string{"a"}, &catalogv1.Volume{Replicas: replicas{replica("a", resourcetest.InSync), replica("b", outOfSync)}}, degraded, "start server b"},
		"too few replicas":          {[]string{"a"}, &catalogv1.Volume{Replicas: replicas{replica("a", resourcetest.InSync)}}, degraded, "add servers"},
		"all in-sync replicas down": {[]string{"c"}, &catalogv1.Volume{Replicas: replicas{replica("a", resourcetest.InSync), replica("c", outOfSync)}}, unavailable, "start that server"},
		"server removed":            {[]string{"c"}, &catalogv1.Volume{Replicas: replicas{replica("x", resourcetest.InSync)}}, unavailable, "[ADD_DISK disk orphaned]"},
		"none in sync":              {[]string{"c"}, &catalogv1.Volume{Epoch: 1, Replicas: replicas{replica("c", outOfSync)}}, unavailable, "[PROMOTE volume v stale]"},
		"removing":                  {[]string{"a"}, &catalogv1.Volume{Removing: true, Replicas: replicas{replica("a", removing)}}, beingRemoved, ""},
		"removing, waiting":         {nil, &catalogv1.Volume{Removing: true, Replicas: replicas{replica("a", removing)}}, beingRemoved, "once a is back"},
	} {
		t.Run(name, func(t *testing.T) {
			c.volume.Meta, c.volume.DesiredReplicas = &argonv1.Meta{Name: "v"}, 2
			health, hint := VolumeHealth(resourcetest.NewState(c.alive...), c.volume)
			advice := resourcetest.DescribeHint(hint)
			if health != c.health || !strings.Contains(advice, c.contains) || (c.contains == "") != (advice == "") {
				t.Errorf("got %v, %q, want %v, %q", health, advice, c.health, c.contains)
			}
		})
	}
}

func TestWarnings(t *testing.T) {
	two := resourcetest.NewState("a", "b")
	two.Servers.Delete("c")
	two.Servers.Get("b").VoterRole = argonv1.VoterRole_VOTER_ROLE_CLIENT
	witness := resourcetest.NewState("a", "b", "c")
	witness.Servers.Get("b").Witness, witness.Servers.Get("c").Witness = true, true
	growing := resourcetest.NewState("a", "b", "c")
	growing.Servers.Get("c").VoterRole = argonv1.VoterRole_VOTER_ROLE_LEARNER
	single := resourcetest.NewState("a", "b", "c")
	single.Volumes.Put("V", &catalogv1.Volume{
		Meta: &argonv1.Meta{Name: "v"}, DesiredReplicas: 1,
		Replicas: []*argonv1.Replica{{ServerId: "b", State: resourcetest.InSync}},
	})
	slow := resourcetest.NewState("a", "b", "c")
	slow.Servers.Get("b").AccelerationDetail, slow.Servers.Get("c").NoOutboundReason = "/dev/kvm is not there", "argon is not root"
	filled := resourcetest.NewState("a", "b", "c")
	filled.Servers.Get("b").DirectoryProblem = "the file system of /d is full"
	bad := resourcetest.NewState("a", "b", "c")
	bad.Servers.Get("b").Disks = []*argonv1.Disk{{Path: "/volumes", Problem: "it burns"}}
	bad.Volumes.Put("V", &catalogv1.Volume{
		Meta: &argonv1.Meta{Name: "v"}, DesiredReplicas: 2,
		Replicas: []*argonv1.Replica{{ServerId: "a", State: resourcetest.InSync}, {ServerId: "b", State: resourcetest.InSync}},
	})
	for name, c := range map[string]struct {
		st   *catalog.State
		want []string
	}{
		"failed disk":                {bad, []string{"the disk at /volumes on server b is not used: it burns", "volume v is degraded: repair the disk of b"}},
		"full disk":                  {filled, []string{"on server b the file system of /d is full"}},
		"no KVM, no outbound access": {slow, []string{"server b has no KVM: its machines are emulated, slowly: /dev/kvm is not there", "server c have no outbound network access"}},
		"healthy":                    {resourcetest.NewState("a", "b", "c"), nil},
		"two servers":                {two, []string{"the loss of server a stops the cluster"}},
		"one server down":            {resourcetest.NewState("a", "b"), []string{"server c is down"}},
		"one compute server":         {witness, []string{"only one server can run machines"}},
		"learner not yet promoted":   {growing, []string{"only 2 of 3 servers are voters"}},
		"one replica":                {single, []string{"lost with server b"}},
	} {
		t.Run(name, func(t *testing.T) {
			got := resourcetest.DescribeHints(Hints(Warnings(c.st)))
			if len(got) != len(c.want) {
				t.Fatalf("got %q", got)
			}
			for i, w := range c.want {
				if !strings.Contains(got[i], w) {
					t.Errorf("got %q, want %q", got[i], w)
				}
			}
		})
	}
}

// TestProcessorWarnings checks that warnings name a server that lowers the cluster's CPU level, and
// a server that is below the configured level.
func TestProcessorWarnings(t *testing.T) {
	const v2, v3, v4 = argonv1.CpuLevel_CPU_LEVEL_V2, argonv1.CpuLevel_CPU_LEVEL_V3, argonv1.CpuLevel_CPU_LEVEL_V4
	for name, c := range map[string]struct {
		set  *argonv1.Settings
		c    argonv1.CpuLevel // a and b have v3
		idle bool
		want string
	}{
		"same level":               {c: v3},
		"older server":             {c: v2, want: "CPU level v2 because server c has older CPUs than the others [SET_CPU_LEVEL cluster v3]"},
		"newer server":             {c: v4, want: "CPU level v3 because server a, b has"},
		"unknown level":            {want: "limited to CPU level v1 because server c"},
		"older non-compute server": {c: v2, idle: true},
		"newer non-compute server": {c: v4, idle: true},
		"level supported by all":   {set: &argonv1.Settings{CpuLevel: v2}, c: v2},
		"model supported by all":   {set: &argonv1.Settings{CpuModel: "Westmere-IBRS"}, c: v2},
		"host CPU":                 {set: &argonv1.Settings{CpuLevel: argonv1.CpuLevel_CPU_LEVEL_HOST}, c: v2},
		"level unsupported by one": {set: &argonv1.Settings{CpuLevel: v3}, c: v2, want: "machines cannot boot on server c,"},
		"model unsupported by one": {set: &argonv1.Settings{CpuModel: "EPYC-Rome"}, c: v2, want: "machines cannot boot on server c,"},
	} {
		st := resourcetest.NewState("a", "b", "c")
		st.Cluster = &argonv1.Cluster{Settings: c.set}
		for s := range st.Servers.Values() {
			s.Acceleration, s.CpuLevel = argonv1.Acceleration_ACCELERATION_KVM, v3
		}
		st.Servers.Get("c").CpuLevel = c.c
		record.SetRole(st.Servers.Get("c"), record.RoleCompute, !c.idle)
		if got := strings.Join(resourcetest.DescribeHints(Hints(Warnings(st))), "\n"); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestCatalogWarnings(t *testing.T) {
	for _, c := range []struct {
		load *argonv1.CatalogUsage
		want string
	}{
		{nil, ""}, // no voter answered
		{&argonv1.CatalogUsage{UsedBytes: 499 * resource.MiB, QuotaBytes: 1000 * resource.MiB}, ""},
		{&argonv1.CatalogUsage{UsedBytes: 500 * resource.MiB, QuotaBytes: 1000 * resource.MiB}, "500 MiB of 1000 MiB, and rejects new data once nine tenths are used"},
		{&argonv1.CatalogUsage{UsedBytes: 910 * resource.MiB, QuotaBytes: 1000 * resource.MiB, Full: true}, "910 MiB of 1000 MiB and rejects new data: remove"},
	} {
		got := strings.Join(CatalogWarnings(c.load), "; ")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%v: %q, want %q", c.load, got, c.want)
		}
	}
}
