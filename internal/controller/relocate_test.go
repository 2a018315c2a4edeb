package controller

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// equipped returns a cluster whose servers have CPUs 0-3, 1 GiB of huge pages and two devices. Pool
// "any" has both devices, and pool "new" has only the first.
func equipped(servers ...string) fixture {
	f := newFixture(servers...)
	for s := range f.Servers.Values() {
		s.Inventory = &argonv1.HostInventory{
			Cpuset: "0-3", HugePages: []*argonv1.HugePages{{PageBytes: gib, TotalBytes: gib}},
			Devices: []*argonv1.HostDevice{{Address: "1", Id: "new"}, {Address: "2", Id: "old"}},
		}
	}
	f.DevicePools.Put("any", &catalogv1.DevicePool{Meta: meta("any"), Spec: &argonv1.DevicePoolSpec{PciIds: []string{"new", "old"}}})
	f.DevicePools.Put("new", &catalogv1.DevicePool{Meta: meta("new"), Spec: &argonv1.DevicePoolSpec{PciIds: []string{"new"}}})
	return f
}

func TestDedicatedResourcesAreExclusive(t *testing.T) {
	for want, spec := range map[string]*argonv1.MachineSpec{
		"CPUs 2-3":                  {Cpuset: "2-3"},
		"huge pages":                {HugePageBytes: gib},
		"pool new":                  {DevicePools: []string{"new"}},
		"new and one from pool any": {DevicePools: []string{"new", "any"}},
		"any and one from pool new": {DevicePools: []string{"any", "new"}},
	} {
		f := equipped("a", "b")
		for _, name := range []string{"m1", "m2", "m3"} {
			proto.Merge(f.machine(name, "", wantsRun, isPending).Spec, spec)
		}
		for _, a := range f.plan(0) {
			f.carry(a)
		}
		var on []string
		for m := range f.Machines.Values() {
			on = append(on, m.GetAssignment().GetServerId())
		}
		if why := f.Machines.Get("m3").GetStatus().GetReason(); !slices.Equal(on, []string{"a", "b", ""}) || !strings.Contains(why, want) {
			t.Errorf("%s: the machines are on %q, and the third reports %q", want, on, why)
		}
		if n := workload.Reserve(placement.NewLedger(f.State)).GetServers(); n != 0 {
			t.Errorf("%s: the cluster claims to survive the loss of %d servers", want, n)
		}
	}
}

func TestServerLabels(t *testing.T) {
	const migrates = "m on a, epoch 3, migrating to c at epoch 4"
	unlabel := func(f fixture, id string) { f.Servers.Get(id).Meta.Labels = nil }
	for name, c := range map[string]struct {
		change func(fixture)
		want   string
	}{
		"failover":           {func(f fixture) { f.dead("a") }, "m on c, epoch 4, move epoch 0"},
		"no failover target": {func(f fixture) { f.dead("a", "c") }, "machine-unplaceable"},
		"drain":              {func(f fixture) { f.drain("a", &argonv1.Drain{}) }, migrates},
		"no drain target":    {func(f fixture) { unlabel(f.drain("a", &argonv1.Drain{}), "c") }, "machine-not-moved"},
		"label removed":      {func(f fixture) { unlabel(f, "a") }, migrates},
		"all labels removed": {func(f fixture) { unlabel(f, "a"); unlabel(f, "c") }, "machine-not-moved"},
	} {
		f, labels := newFixture("a", "b", "c"), map[string]string{"licensed": "yes"}
		f.Servers.Get("a").Meta.Labels, f.Servers.Get("c").Meta.Labels = labels, labels
		f.machine("m", "a", wantsRun, isRunning).Spec.ServerLabels = labels
		c.change(f)
		if got := moves(f.plan(time.Minute)); !slices.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestUnusableDeviceIsReplaced(t *testing.T) {
	f := equipped("a")
	m, devices := f.machine("m", "a", wantsRun, argonv1.MachineState_MACHINE_STATE_FAILED), f.Servers.Get("a").GetInventory().GetDevices()
	m.Spec.DevicePools, m.Assignment.Devices = []string{"any"}, devices[:1]
	for unusable, want := range []bool{false, true, false} {
		for _, d := range devices[:unusable] {
			d.Problem = "in use by the host"
		}
		if got := moves(f.plan(0)); slices.Contains(got, "machine-moving") != want {
			t.Errorf("with %d unusable devices: got %q", unusable, got)
		}
	}
}
