package replica

import (
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Most changes in workload usage do not trigger a report, because that would not scale to thousands
// of servers.
func TestCPUUsageChanged(t *testing.T) {
	known := []*argonv1.WorkloadUsage{{MachineId: "m"}}
	if cpuUsageChanged(known, []*argonv1.WorkloadUsage{{MachineId: "m", MemoryBytes: 1 << 40, NetworkBytesPerSecond: 1e9, WrittenBytesPerSecond: 1e9}}) {
		t.Error("memory, network and write usage triggered a report")
	}
	if !cpuUsageChanged(known, []*argonv1.WorkloadUsage{{MachineId: "new"}}) {
		t.Error("a new workload did not trigger a report")
	}
}

// A disk that was taken out of use is still measured, but does not count towards its server's
// space.
func TestSpaceExcludesRetiredDisk(t *testing.T) {
	w := agenttest.NewCatalog(t)
	if err := w.View.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	server := &argonv1.Server{Disks: []*argonv1.Disk{{Leaving: true}, {Name: "d1"}}, Roles: record.AllRoles()}
	disks := []*argonv1.DiskUsage{{Name: "main", FreeBytes: 90 * gib, TotalBytes: 100 * gib}, {Name: "d1", FreeBytes: 9 * gib, TotalBytes: 10 * gib}}
	a := New(w.Env("a"), nil, stubSpace{disks: disks}, nil)
	if err := a.measure(t.Context(), nil, server); err != nil {
		t.Fatal(err)
	}
	known := a.disk.usage
	if known.GetFreeBytes() != 9*gib || known.GetTotalBytes() != 10*gib {
		t.Errorf("usage = %v", known)
	}
	now := proto.CloneOf(known)
	if now.Disks[0].FreeBytes /= 2; !shouldReport(known, now) || shouldReport(known, known) {
		t.Error("want a report when the main disk fills up, and none when nothing changed")
	}
}

type stubSpace struct {
	Space
	disks []*argonv1.DiskUsage
}

func (m stubSpace) Measure() (*argonv1.Usage, error) { return &argonv1.Usage{Disks: m.disks}, nil }
