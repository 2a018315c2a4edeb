package replica

import (
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Thousands of servers can't tell of each change in what their workloads use.
func TestBusier(t *testing.T) {
	known := []*argonv1.WorkloadUsage{{MachineId: "m"}}
	if busier(known, []*argonv1.WorkloadUsage{{MachineId: "m", MemoryBytes: 1 << 40, NetworkBytesPerSecond: 1e9, WrittenBytesPerSecond: 1e9}}) {
		t.Error("memory, network and writes are a reason to tell")
	}
	if !busier(known, []*argonv1.WorkloadUsage{{MachineId: "new"}}) {
		t.Error("a workload that has come is none")
	}
}

// A disk that is given up is measured, and is none of its server's space.
func TestSpaceWithoutADiskThatIsGivenUp(t *testing.T) {
	w := agenttest.NewCatalog(t)
	if err := w.View.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	server := &argonv1.Server{Disks: []*argonv1.Disk{{Leaving: true}, {Name: "d1"}}, Roles: record.AllRoles()}
	disks := []*argonv1.DiskUsage{{Name: "main", FreeBytes: 90 * gib, TotalBytes: 100 * gib}, {Name: "d1", FreeBytes: 9 * gib, TotalBytes: 10 * gib}}
	a := New(w.Env("a"), nil, measured{disks: disks}, nil)
	if err := a.measure(t.Context(), nil, server); err != nil {
		t.Fatal(err)
	}
	known := a.disk.usage
	if known.GetFreeBytes() != 9*gib || known.GetTotalBytes() != 10*gib {
		t.Errorf("it has measured %v", known)
	}
	now := proto.CloneOf(known)
	if now.Disks[0].FreeBytes /= 2; !worthTelling(known, now) || worthTelling(known, known) {
		t.Error("that images fill the main disk is no reason to tell, or anything is")
	}
}

type measured struct {
	Space
	disks []*argonv1.DiskUsage
}

func (m measured) Measure() (*argonv1.Usage, error) { return &argonv1.Usage{Disks: m.disks}, nil }
