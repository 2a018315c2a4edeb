package meter

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/metrics"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/network/hostnic"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Per-device and per-volume counters are aggregated by machine.
func TestWorkloadUsage(t *testing.T) {
	st := catalog.NewState()
	st.Machines.Put("m", &catalogv1.Machine{Spec: &argonv1.MachineSpec{VolumeIds: []string{"v", "w"}, Networks: []*argonv1.NetworkInterface{{Mac: "a"}, {Mac: "b"}}}})
	state := func() *catalog.State { return st }
	w, now := &Meter{state: state, volumes: metrics.NewVolumes(state)}, time.Now()
	w.usage(now, map[string]cgroup.Usage{"m": {}}, nil)
	for _, id := range []string{"v", "w", "another's"} {
		w.volumes.Open(id).Wrote(1000)
	}
	got := w.usage(now.Add(10*time.Second), map[string]cgroup.Usage{"m": {CPU: time.Second, MemoryBytes: 7}},
		map[string]hostnic.Traffic{layout.TapName("m", "a"): {SentBytes: 100}, layout.TapName("m", "b"): {ReceivedBytes: 200}, "eth0": {SentBytes: 5000}})
	want := &argonv1.WorkloadUsage{MachineId: "m", CpuPercent: 10, MemoryBytes: 7, NetworkBytesPerSecond: 30, WrittenBytesPerSecond: 200}
	if len(got) != 1 || !proto.Equal(got[0], want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
