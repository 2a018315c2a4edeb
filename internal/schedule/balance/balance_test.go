package balance

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

const gib = 1 << 30

// testCluster is the catalog state of a test cluster. Names double as IDs.
type testCluster struct{ *catalog.State }

func newTestCluster() testCluster { return testCluster{catalog.NewState()} }

func (w testCluster) server(name, zone string) *argonv1.Server {
	s := &argonv1.Server{
		Meta: &argonv1.Meta{Id: name, Name: name}, Roles: record.AllRoles(), Zone: zone, Capabilities: []argonv1.Capability{record.CapContainers},
		Capacity: &argonv1.Resources{Cpus: 16, MemoryBytes: 64 * gib, DiskBytes: 1000 * gib}, Used: &argonv1.Resources{},
	}
	w.Servers.Put(name, s)
	w.Leases.Put(name, &argonv1.Lease{ServerId: name})
	return s
}

func (w testCluster) machine(name, on string, memory uint64, volumes ...string) *catalogv1.Machine {
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: name, Name: name}, Spec: &argonv1.MachineSpec{Cpus: 1, MemoryBytes: memory, VolumeIds: volumes},
		Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING}, Assignment: &catalogv1.Assignment{ServerId: on, Epoch: 1},
		Status: &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING, ServerId: on, Epoch: 1},
	}
	w.Machines.Put(name, m)
	return m
}

// reportUsage records a machine's usage in its server's usage report.
func (w testCluster) reportUsage(m *catalogv1.Machine, u *argonv1.WorkloadUsage) {
	on := m.GetAssignment().GetServerId()
	u.MachineId = m.GetMeta().GetId()
	w.Usage.Put(on, &argonv1.Usage{Workloads: append(w.Usage.Get(on).GetWorkloads(), u)})
}

// volume adds a volume that is fully written.
func (w testCluster) volume(name string, size uint64, on ...string) *catalogv1.Volume {
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: name, Name: name}, SizeBytes: size, DesiredReplicas: uint32(len(on)), Epoch: 1, Clean: true}
	for i, id := range on {
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(i + 1), ServerId: id, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC})
		w.Servers.Get(id).Used.DiskBytes += size
	}
	w.Volumes.Put(name, v)
	return v
}

func (w testCluster) image(name string, size uint64, on ...string) *catalogv1.Image {
	i := &catalogv1.Image{Meta: &argonv1.Meta{Id: name, Name: name}, SizeBytes: size}
	for _, id := range on {
		i.Copies = append(i.Copies, &argonv1.ImageCopy{ServerId: id, Ready: true})
		w.Servers.Get(id).Used.DiskBytes += size
	}
	w.Images.Put(name, i)
	return i
}

func (w testCluster) ledger() *placement.Ledger { return placement.NewLedger(w.Relink().Clone()) }

// apply updates the records as if the move had completed.
func (w testCluster) apply(m Move) {
	if m.Machine != nil {
		next := proto.CloneOf(w.Machines.Get(m.Machine.GetMeta().GetId()))
		next.Assignment.ServerId, next.Status.ServerId = m.To, m.To
		w.Machines.Put(next.GetMeta().GetId(), next)
		told := w.Usage.Get(m.From).GetWorkloads()
		if i := slices.IndexFunc(told, func(u *argonv1.WorkloadUsage) bool { return u.GetMachineId() == next.GetMeta().GetId() }); i >= 0 {
			w.reportUsage(next, told[i])
			w.Usage.Put(m.From, &argonv1.Usage{Workloads: slices.Delete(told, i, i+1)})
		}
		return
	}
	size := m.Volume.GetSizeBytes() + m.Image.GetSizeBytes()
	for id, sign := range map[string]uint64{m.From: ^uint64(0), m.To: 1} {
		s := proto.CloneOf(w.Servers.Get(id))
		s.Used.DiskBytes += sign * size
		w.Servers.Put(id, s)
	}
	if m.Image != nil {
		next := proto.CloneOf(w.Images.Get(m.Image.GetMeta().GetId()))
		for _, c := range next.GetCopies() {
			if c.GetServerId() == m.From {
				c.ServerId = m.To
			}
		}
		w.Images.Put(next.GetMeta().GetId(), next)
		return
	}
	next := proto.CloneOf(w.Volumes.Get(m.Volume.GetMeta().GetId()))
	for _, r := range next.GetReplicas() {
		if r.GetServerId() == m.From {
			r.ServerId = m.To
		}
	}
	w.Volumes.Put(next.GetMeta().GetId(), next)
}

func all(most int) Options { return Options{MaxMoves: most, Replicas: true} }

// TestNewServersAreFilled checks that load moves to servers added to a full cluster, and that
// rebalancing then stops.
func TestNewServersAreFilled(t *testing.T) {
	w := newTestCluster()
	old := []string{"a", "b", "c"}
	for _, s := range old {
		w.server(s, "")
	}
	for i := range 30 {
		v := w.volume(fmt.Sprintf("v%02d", i), 50*gib, old[i%3], old[(i+1)%3])
		w.machine(fmt.Sprintf("m%02d", i), old[i%3], 4*gib, v.GetMeta().GetId())
	}
	if moves := Find(w.ledger(), all(100)); len(moves) > 0 {
		t.Errorf("got %d moves in a balanced cluster, want none", len(moves))
	}
	w.server("d", "")
	w.server("e", "")
	before := Score(w.ledger().Loads())
	moved := map[string]int{}
	for range 20 {
		moves := Find(w.ledger(), all(7))
		for _, m := range moves {
			moved[m.Machine.GetMeta().GetId()+m.Volume.GetMeta().GetId()+m.From]++
			w.apply(m)
		}
		if len(moves) == 0 {
			break
		}
	}
	for id, n := range moved {
		if n > 1 {
			t.Errorf("%s moved %d times", id, n)
		}
	}
	after := Score(w.ledger().Loads())
	if moves := Find(w.ledger(), all(1)); len(moves) > 0 || after > before/4 {
		t.Errorf("score went from %.1f to %.1f in %d moves, with %d moves left: %+v", before, after, len(moved), len(moves), w.ledger().Loads())
	}
}

// TestImagesMove checks that image copies leave a full disk, unless local replicas read from them.
func TestImagesMove(t *testing.T) {
	w := newTestCluster()
	for _, s := range []string{"a", "b", "c"} {
		w.server(s, "")
	}
	w.image("free", 300*gib, "a", "b")
	w.image("read", 300*gib, "a", "b")
	v := w.volume("v", gib, "a", "b")
	v.Base = &argonv1.Base{ImageId: "read"}
	v.Snapshots = []*argonv1.Snapshot{{}} // A volume does not move while a snapshot is being taken.
	moves := Find(w.ledger(), all(5))
	if len(moves) != 1 || moves[0].Image.GetMeta().GetName() != "free" || moves[0].To != "c" {
		t.Errorf("want the unused image's copy to move to c, got %+v", moves)
	}
}

// TestSnapshotsMove checks that snapshots move with their replica, and that a clone's base does not
// move.
func TestSnapshotsMove(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(w testCluster)
		moves  bool
	}{
		"snapshot": {func(testCluster) {}, true},
		"snapshot with a clone": {func(w testCluster) {
			for _, id := range []string{"v", "w"} {
				clone := w.volume("of-"+id, 1, "a")
				clone.Base, clone.Replicas[0].Based = &argonv1.Base{VolumeId: id, SnapshotId: 1}, true
			}
		}, false},
	} {
		w := newTestCluster()
		w.server("a", "")
		w.server("b", "")
		for _, id := range []string{"v", "w"} {
			w.volume(id, 200*gib, "a").Snapshots = []*argonv1.Snapshot{{Id: 1, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, ReplicaIds: []uint32{1}}}
		}
		tt.change(w)
		moves := slices.DeleteFunc(Find(w.ledger(), all(5)), func(m Move) bool { return m.Volume.GetBase() != nil })
		if len(moves) > 0 != tt.moves {
			t.Errorf("%s: %d replicas move", name, len(moves))
		}
	}
}

// TestMachinesGoToTheirData checks that a machine moves to its data if that does not unbalance the
// cluster too much.
func TestMachinesGoToTheirData(t *testing.T) {
	w := newTestCluster()
	for _, s := range []string{"a", "b", "c"} {
		w.server(s, "")
		w.machine("other-"+s, s, 8*gib)
	}
	w.volume("v", gib, "b", "c")
	w.machine("m", "a", gib/2, "v")
	moves := Find(w.ledger(), all(5))
	if len(moves) != 1 || moves[0].Machine.GetMeta().GetId() != "m" || moves[0].To == "a" {
		t.Errorf("want m to move to its data, got %v", moves)
	}
}

// TestDataGoesToItsMachine checks that a pinned machine's data moves to its server, even though
// another server is emptier.
func TestDataGoesToItsMachine(t *testing.T) {
	w := newTestCluster()
	for _, s := range []string{"a", "b", "c", "d"} {
		w.server(s, "")
	}
	w.volume("v", gib, "a", "b")
	w.volume("other", gib, "d")
	w.machine("m", "d", 8*gib, "v")
	o := all(5)
	o.Stays = func(*catalogv1.Machine) string { return "it is pinned" }
	if moves := Find(w.ledger(), o); len(moves) != 1 || moves[0].Volume.GetMeta().GetId() != "v" || moves[0].To != "d" {
		t.Errorf("want a replica of v to move to d, got %v", moves)
	}
}

// TestBalanceTerminates checks on random clusters that every move fixes a rule, improves the
// balance or improves data locality. No move may violate a placement rule or reduce a volume's
// replicas, and rebalancing must terminate.
func TestBalanceTerminates(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newTestCluster()
		var names []string
		for i := range rapid.IntRange(2, 7).Draw(t, "servers") {
			s := w.server(fmt.Sprintf("s%d", i), rapid.SampledFrom([]string{"", "x", "x/1", "x/2", "y"}).Draw(t, "zone"))
			s.Capacity.MemoryBytes = rapid.Uint64Range(8, 64).Draw(t, "memory") * gib
			role := rapid.IntRange(0, 7).Draw(t, "role")
			record.SetRole(s, record.RoleCompute, role != 6)
			record.SetRole(s, record.RoleStore, role != 7)
			names = append(names, s.GetMeta().GetId())
		}
		on := rapid.SampledFrom(names)
		for i := range rapid.IntRange(0, 12).Draw(t, "volumes") {
			homes := rapid.SliceOfNDistinct(on, 1, min(3, len(names)), rapid.ID[string]).Draw(t, "replicas")
			v := w.volume(fmt.Sprintf("v%d", i), rapid.Uint64Range(1, 80).Draw(t, "size")*gib, homes...)
			switch rapid.IntRange(0, 7).Draw(t, "health") {
			case 6:
				v.DesiredReplicas++
			case 7:
				v.Replicas[0].State = argonv1.ReplicaState_REPLICA_STATE_REMOVING
			}
		}
		for i := range rapid.IntRange(0, 3).Draw(t, "images") {
			homes := rapid.SliceOfNDistinct(on, 1, min(2, len(names)), rapid.ID[string]).Draw(t, "copies")
			w.image(fmt.Sprintf("i%d", i), rapid.Uint64Range(1, 80).Draw(t, "size")*gib, homes...)
		}
		for i := range rapid.IntRange(0, 15).Draw(t, "machines") {
			var disks []string
			if id := fmt.Sprintf("v%d", i); w.Volumes.Has(id) {
				disks = append(disks, id)
			}
			m := w.machine(fmt.Sprintf("m%d", i), on.Draw(t, "on"), rapid.Uint64Range(1, 12).Draw(t, "size")*gib, disks...)
			switch rapid.IntRange(0, 5).Draw(t, "rule") {
			case 3:
				m.Spec.Rebalance = argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER
			case 4:
				m.Spec.AntiAffinity = "a"
			case 5:
				m.Spec.Affinity = "t"
			}
			w.reportUsage(m, &argonv1.WorkloadUsage{
				MemoryBytes:           rapid.Uint64Max(m.GetSpec().GetMemoryBytes()).Draw(t, "used"),
				NetworkBytesPerSecond: rapid.Uint64Max(9).Draw(t, "network") * 1e8,
				WrittenBytesPerSecond: rapid.Uint64Max(9).Draw(t, "written") * 1e8,
			})
		}
		if rapid.Bool().Draw(t, "drained") {
			w.Servers.Get(names[0]).Drain = &argonv1.Drain{}
		}
		w.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{Balance: argonv1.Balance_BALANCE_AUTO}}
		for n := 0; ; n++ {
			o := all(rapid.IntRange(1, 4).Draw(t, "max moves"))
			o.Limits = Limits{PerServer: rapid.IntRange(0, 2).Draw(t, "server limit"), PerLink: rapid.IntRange(0, 2).Draw(t, "link limit")}
			o.Stays = func(m *catalogv1.Machine) string { return HoldReason(w.State, m, time.Time{}) }
			moves := Find(w.ledger(), o)
			if len(moves) == 0 {
				return
			}
			if n > 200 {
				t.Fatal("rebalancing does not terminate")
			}
			for _, m := range moves {
				w.check(t, m)
				was, broken := w.potential(), w.violations()
				w.apply(m)
				if v := w.Volumes.Get(m.Volume.GetMeta().GetId()); len(record.InSyncSet(v)) < int(v.GetDesiredReplicas()) {
					t.Fatalf("%+v leaves too few replicas", m)
				}
				if order := slices.Compare(w.violations(), broken); order > 0 || order == 0 && m.FixesRule != "" {
					t.Fatalf("%+v does not reduce rule violations: %v, then %v", m, broken, w.violations())
				}
				if is := w.potential(); is >= was && m.FixesRule == "" {
					t.Fatalf("%+v does not reduce the potential: %v, then %v", m, was, is)
				}
			}
		}
	})
}

// check fails the test if a move violates a rule.
func (w testCluster) check(t *rapid.T, m Move) {
	st := w.Relink()
	to := w.Servers.Get(m.To)
	if m.Machine != nil && !placement.CanRunWorkloads(st, m.To) || m.Machine == nil && !placement.CanStoreData(st, m.To) || m.From == m.To {
		t.Fatalf("%+v targets an ineligible server", m)
	}
	if m.Machine != nil {
		if free := placement.Free(st, m.To); free.GetMemoryBytes() < placement.NeedOf(m.Machine).MemoryOn(to) {
			t.Fatalf("%+v exceeds the target's capacity", m)
		}
		w.checkMachineRules(t, m)
		return
	}
	homes := record.ReplicaServers(w.Volumes.Get(m.Volume.GetMeta().GetId()))
	for _, c := range w.Images.Get(m.Image.GetMeta().GetId()).GetCopies() {
		homes = append(homes, c.GetServerId())
	}
	if slices.Contains(homes, m.To) {
		t.Fatalf("%+v targets a server that already has a copy", m)
	}
	// Compare top-level zones (depth 1) first, because they take precedence over their subzones
	// (depth 2).
	for depth := 1; depth <= 2; depth++ {
		was, is := w.zones(homes, "", "", depth), w.zones(homes, m.From, m.To, depth)
		if is > was {
			return
		}
		if is < was {
			t.Fatalf("%+v reduces the zones to %d from %d", m, is, was)
		}
	}
}

// checkMachineRules fails the test if a move violates the machine's spec.
func (w testCluster) checkMachineRules(t *rapid.T, m Move) {
	spec, others := m.Machine.GetSpec(), map[string]int{}
	var zones []string
	for id, o := range w.Machines.All() {
		if on := o.GetAssignment().GetServerId(); id != m.Machine.GetMeta().GetId() && o.GetSpec().GetAntiAffinity() == spec.GetAntiAffinity() && o.GetSpec().GetAffinity() == spec.GetAffinity() {
			others[on]++
			zones = append(zones, w.Servers.Get(on).GetZone())
		}
	}
	was, is := record.Crowding(w.Servers.Get(m.From).GetZone(), zones), record.Crowding(w.Servers.Get(m.To).GetZone(), zones)
	switch {
	case spec.GetRebalance() == argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER:
		t.Fatalf("%+v is pinned", m)
	case spec.GetAffinity() != "" && others[m.To] < others[m.From]:
		t.Fatalf("%+v worsens affinity", m)
	case spec.GetAntiAffinity() != "" && (is > was || is == was && others[m.To] > others[m.From]):
		t.Fatalf("%+v worsens anti-affinity", m)
	}
}

// zones counts the distinct zones of the given servers as they would be after a move, that is, with
// the move's source server replaced by its target. Only the first depth elements of each zone path
// are compared.
func (w testCluster) zones(homes []string, from, to string, depth int) int {
	in := map[string]bool{}
	for _, id := range homes {
		if id == from {
			id = to
		}
		parts := strings.Split(w.Servers.Get(id).GetZone(), "/")
		in[strings.Join(parts[:min(depth, len(parts))], "/")] = true
	}
	return len(in)
}

// violations counts the pairs that violate each rule, in order of precedence.
func (w testCluster) violations() []uint64 {
	var zones, beside, parted uint64
	crowding := func(a, b string) uint64 {
		return record.Crowding(w.Servers.Get(a).GetZone(), []string{w.Servers.Get(b).GetZone()})
	}
	for v := range w.Volumes.Values() {
		for i, r := range v.GetReplicas() {
			for _, o := range v.GetReplicas()[:i] {
				zones += crowding(r.GetServerId(), o.GetServerId())
			}
		}
	}
	list := slices.Collect(w.Machines.Values())
	for i, m := range list {
		for _, o := range list[:i] {
			here, there := m.GetAssignment().GetServerId(), o.GetAssignment().GetServerId()
			if m.GetSpec().GetAntiAffinity() != "" && o.GetSpec().GetAntiAffinity() != "" {
				if zones += crowding(here, there); here == there {
					beside++
				}
			}
			if m.GetSpec().GetAffinity() != "" && o.GetSpec().GetAffinity() != "" && here != there {
				parted++
			}
		}
	}
	return []uint64{zones, beside, parted}
}

// potential returns the cost function that rebalancing minimizes. Every move must reduce it, unless
// the move fixes a violated placement rule. See the package comment.
func (w testCluster) potential() (sum float64) {
	l := w.ledger()
	b := newBalance(l, Options{})
	for _, s := range b.loads {
		for _, x := range sharesOf(&s) {
			sum += x * x / 2
		}
	}
	for m := range w.Machines.Values() {
		on := m.GetAssignment().GetServerId()
		s := b.ofMachine(m, on)
		sum += localityWorth * b.remoteFraction(m, on) * s.sum()
	}
	return sum
}

func TestHours(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2026, 5, 1, hour, 30, 0, 0, time.UTC) }
	for _, tt := range []struct {
		hours     string
		open, not []int
	}{{"22-6", []int{22, 23, 0, 5}, []int{6, 12, 21}}, {"8-17", []int{8, 16}, []int{7, 17, 0}}, {"0-24", nil, nil}, {"7", nil, nil}, {"", []int{0, 12}, nil}, {"20-24", []int{20, 23}, []int{0, 19}}} {
		w := newTestCluster()
		w.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{BalanceHours: tt.hours}}
		if _, _, err := ParseHours(tt.hours); (err != nil) != (len(tt.open) == 0) {
			t.Errorf("%q: %v", tt.hours, err)
		}
		for _, h := range tt.open {
			if why := WaitReason(w.State, at(h), nil); why != "" {
				t.Errorf("%s: blocked at %d:30: %s", tt.hours, h, why)
			}
		}
		for _, h := range tt.not {
			if WaitReason(w.State, at(h), nil) == "" {
				t.Errorf("%s: rebalancing is allowed at %d:30", tt.hours, h)
			}
		}
	}
}
