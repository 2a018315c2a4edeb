package apiview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const (
	creating  = argonv1.ReplicaState_REPLICA_STATE_CREATING
	outOfSync = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC

	degraded    = argonv1.VolumeHealth_VOLUME_HEALTH_DEGRADED
	unavailable = argonv1.VolumeHealth_VOLUME_HEALTH_UNAVAILABLE
)

func Server(st *catalog.State, s *argonv1.Server) *argonv1.ServerView {
	id := s.GetMeta().GetId()
	v := &argonv1.ServerView{Server: s, Alive: placement.Alive(st, id), Allocated: placement.Allocated(st, id), Usage: st.Usage.Get(id)}
	v.Relay = slices.Contains(st.Cluster.GetRelayIds(), id)
	for m := range st.MachinesOn(id) {
		switch {
		case m.GetAssignment().GetServerId() != id:
		case record.IsInstance(m):
			v.Instances++
		default:
			v.Machines++
		}
	}
	for range st.MachinesWithStandbyOn(id) {
		v.Standbys++
	}
	for range placement.ReplicasOn(st, id) {
		v.Replicas++
	}
	v.Disks = append(diskViews(st, s), driver.Deployed(st).DiskViews(s)...)
	blockers := DrainBlockers(st, s)
	v.Draining, v.Hints = resource.Texts(blockers), resource.Actionable(blockers...)
	for _, d := range s.GetDisks() {
		v.Hints = append(v.Hints, resource.Actionable(diskProblem(d))...)
	}
	for _, risk := range placement.ShutdownRisks(st, id) {
		v.ShutdownRisks = append(v.ShutdownRisks, risk.Text)
	}
	v.RemovalRisks = RemovalRisks(st, s)
	return v
}

// pendingHotplug describes the changes that are still being applied to a machine's running guest:
// resizes, and disks or NICs that are being added or removed.
func pendingHotplug(st *catalog.State, m *catalogv1.Machine) []string {
	if m.GetAssignment().GetServerId() == "" {
		return nil
	}
	c := record.PendingChange(m)
	name := func(id string) string { return cmp.Or(st.Volumes.Get(id).GetMeta().GetName(), id) }
	var lines []string
	if cpus, memory := record.Resized(m); c.Resize {
		lines = append(lines, fmt.Sprintf("resizing to %s and %s of memory", english.Plural(int(cpus), "CPU", ""), humanize.IBytes(memory)))
	}
	for _, id := range c.Attach {
		lines = append(lines, fmt.Sprintf("attaching disk %s", name(id)))
	}
	for _, id := range c.Detach {
		lines = append(lines, fmt.Sprintf("detaching disk %s: waiting for the guest to release it or stop", name(id)))
	}
	for _, mac := range c.AddNICs {
		lines = append(lines, fmt.Sprintf("adding NIC %s", mac))
	}
	for _, mac := range c.RemoveNICs {
		lines = append(lines, fmt.Sprintf("removing NIC %s: waiting for the guest to release it or stop", mac))
	}
	return lines
}

// CatalogWarnings warns that the catalog is full or is filling up.
func CatalogWarnings(c *argonv1.CatalogUsage) []string {
	used, quota := c.GetUsedBytes(), c.GetQuotaBytes()
	is := fmt.Sprintf("the catalog uses %s of %s", humanize.IBytes(used), humanize.IBytes(quota))
	switch {
	case c.GetFull():
		return []string{is + " and rejects new data: remove unneeded machines, volumes, snapshots, checkpoints or cloud-init user data"}
	case used >= quota/2 && quota > 0:
		return []string{is + ", and rejects new data once nine tenths are used: remove unneeded objects"}
	}
	return nil
}

// processorWarnings warns about servers whose CPUs are below the cluster's configured CPU feature
// level. If no level is configured, it warns about servers whose CPUs are older than the rest,
// because such a server lowers the level for all machines.
func processorWarnings(st *catalog.State, hosts []*argonv1.Server) []*argonv1.Hint {
	set, newest := record.ConfiguredCPULevel(st.Cluster.GetSettings()), argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED
	below := func(level argonv1.CpuLevel) string {
		var names []string
		for _, s := range hosts {
			// An unknown level lowers the automatic level, too.
			lowers := set == argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED && max(s.GetCpuLevel(), argonv1.CpuLevel_CPU_LEVEL_V1) < level
			if lowers || record.ProcessorBelow(s, level) {
				names = append(names, s.GetMeta().GetName())
			}
		}
		return strings.Join(names, ", ")
	}
	if set != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED {
		if older := below(set); older != "" {
			return []*argonv1.Hint{record.Hint(fmt.Sprintf("machines cannot boot on server %s, whose CPUs are below level %s",
				older, record.FormatEnum(set)),
				resource.RemedyWith(resource.ActionSetCPULevel, "cluster", "", "auto"))}
		}
		return nil
	}
	for _, s := range hosts {
		newest = max(newest, s.GetCpuLevel())
	}
	older := below(newest)
	if older == "" {
		return nil
	}
	text := fmt.Sprintf("machines are limited to CPU level %s because server %s has older CPUs than the others",
		record.FormatEnum(record.EffectiveCPULevel(nil, slices.Values(hosts))), older)
	return []*argonv1.Hint{record.Hint(text, resource.RemedyWith(resource.ActionSetCPULevel, "cluster", "", record.FormatEnum(newest)))}
}

// defenseWarnings names the servers whose CPUs keep the guests of other servers from defending themselves.
func defenseWarnings(st *catalog.State, hosts []*argonv1.Server) (w []Warning) {
	missing := record.MissingDefenses(st.Cluster.GetSettings(), hosts)
	for _, s := range hosts {
		if features := strings.Join(missing[s], ", "); features != "" {
			w = append(w, About("cpu-features", s, record.Hintf("machines start without the CPU's security features %s, "+
				"because server %s lacks them: update its microcode and kernel", features, s.GetMeta().GetName())))
		}
	}
	return w
}

func kvmHosts(servers []*argonv1.Server) []*argonv1.Server {
	return slices.DeleteFunc(slices.Clone(servers), func(s *argonv1.Server) bool {
		return s.GetAcceleration() != argonv1.Acceleration_ACCELERATION_KVM || record.LacksRole(s, record.RoleCompute)
	})
}

// closedPorts lists a machine's published ports that live servers cannot open.
func closedPorts(st *catalog.State, m *catalogv1.Machine) []string {
	if len(m.GetSpec().GetPorts()) == 0 {
		return nil
	}
	var w []string
	for _, s := range resource.SortedRecords(&st.Servers) {
		for _, c := range s.GetClosedPorts() {
			isClosed := func(p *argonv1.PublishedPort) bool {
				return p.GetClusterPort() == c.GetPort() && p.GetUdp() == c.GetUdp()
			}
			if c.GetMachineId() == m.GetMeta().GetId() && slices.ContainsFunc(m.GetSpec().GetPorts(), isClosed) &&
				placement.Alive(st, s.GetMeta().GetId()) {
				w = append(w, fmt.Sprintf("port %s on server %s: %s",
					record.FormatPort(c.GetPort(), c.GetUdp()), s.GetMeta().GetName(), c.GetReason()))
			}
		}
	}
	return w
}
