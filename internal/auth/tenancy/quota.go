// Package tenancy measures the resources that a project uses, and finds the host features that a
// workload needs. Its functions are pure. Package resource applies them to every transaction.
package tenancy

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"math/bits"
	"slices"

	"github.com/dustin/go-humanize"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// Usage holds the amounts that a quota limits. See argonv1.Quota for what they include.
type Usage struct{ CPUs, MemoryBytes, StorageBytes, IPs uint64 }

// Proto returns the usage in the form that the API reports.
func (u Usage) Proto() *argonv1.Quota {
	return &argonv1.Quota{Cpus: &u.CPUs, MemoryBytes: &u.MemoryBytes, StorageBytes: &u.StorageBytes, Ips: &u.IPs}
}

// UsageOf returns the usage of the project in which st resolves names. An app counts with all the
// instances and volumes that its specification calls for, because the controller creates them
// without checking the quota. The cost is linear in the size of the project.
func UsageOf(st *catalog.State) Usage {
	return usageOf(st, func(app *catalogv1.App) (uint64, uint64) { return instanceCounts(st, app.GetSpec()) })
}

// CheckInstanceQuota returns an error if the quota cannot cover another instance of an app that runs on every
// server. Admission has counted only the servers that existed at that time.
func CheckInstanceQuota(st *catalog.State, growing *catalogv1.App) error {
	quota := st.ProjectByKey(growing.GetMeta().GetProject()).GetSpec().GetQuota()
	if quota == nil || !growing.GetSpec().GetEverywhere() {
		return nil
	}
	usageWith := func(added uint64) Usage {
		return usageOf(st.InProjectOf(growing), func(app *catalogv1.App) (uint64, uint64) {
			if !app.GetSpec().GetEverywhere() {
				return instanceCounts(st, app.GetSpec())
			}
			n := uint64(len(slices.Collect(st.InstancesOf(app.GetMeta().GetId()))))
			if app.GetMeta().GetId() == growing.GetMeta().GetId() {
				n += added
			}
			return n, n
		})
	}
	_, err := CheckQuota(quota, usageWith(0), usageWith(1))
	return err
}

func usageOf(st *catalog.State, instances func(*catalogv1.App) (total, concurrent uint64)) (u Usage) {
	for m := range st.Machines.InProject() {
		if m.GetInstanceOf() == nil {
			u.addMachine(st, m)
		}
	}
	for app := range st.Apps.InProject() {
		total, concurrent := instances(app)
		u.addApp(st, app, total, concurrent)
	}
	for v := range st.Volumes.InProject() {
		u.addVolume(v)
	}
	for i := range st.Images.InProject() {
		u.addStorage(i.GetSizeBytes(), 1)
	}
	for a := range st.FloatingIPs.InProject() {
		u.IPs += uint64(len(a.GetSpec().GetIps()))
	}
	return u
}

// addStorage adds n times size. The sum saturates, so that huge requests cannot overflow it.
func (u *Usage) addStorage(size, n uint64) {
	high, product := bits.Mul64(size, n)
	sum, carry := bits.Add64(u.StorageBytes, product, 0)
	if u.StorageBytes = sum; high != 0 || carry != 0 {
		u.StorageBytes = math.MaxUint64
	}
}

// addVolume adds a volume and its snapshots. One temporary snapshot is free, so that a project at its limit can still
// export its data.
func (u *Usage) addVolume(v *catalogv1.Volume) {
	u.addStorage(provisionedBytes(v), 1)
	free := slices.IndexFunc(v.GetSnapshots(), func(s *argonv1.Snapshot) bool { return s.GetTemporaryFor() != nil })
	for i, s := range v.GetSnapshots() {
		if i != free && !record.ForBackup(s) {
			u.addStorage(snapshotBytes(v, s), 1)
		}
	}
}

func (u *Usage) addMachine(st *catalog.State, m *catalogv1.Machine) {
	// A running machine keeps its hardware until it restarts, even if its specification has shrunk.
	spec, active := m.GetSpec(), m.GetAssignment().GetActiveHardware()
	cpus, memory := max(spec.GetCpus(), active.GetCpus()), max(spec.GetMemoryBytes(), active.GetMemoryBytes())
	u.CPUs += uint64(cpus)
	u.MemoryBytes += memory
	if record.FaultTolerant(spec) { // The standby needs as much again.
		u.CPUs += uint64(cpus)
		u.MemoryBytes += memory + hardware.StandbyBufferBytes(cpus, memory) + 2*hardware.StreamBytes
	}
	u.IPs += bridgedNICs(st, spec)
	u.reserveCheckpoints(st, m)
}

// reserveCheckpoints adds the storage that the controller and the agents will allocate for a machine's checkpoints
// without checking the quota. A scheduled checkpoint counts with the size of its successor, if that is larger.
func (u *Usage) reserveCheckpoints(st *catalog.State, m *catalogv1.Machine) {
	var future uint64
	if m.GetSpec().GetCheckpointInterval().AsDuration() > 0 {
		future = uint64(max(1, m.GetSpec().GetCheckpointsKept())) + 1 // The oldest goes once the next is ready.
	}
	for c := range st.CheckpointsOf(m.GetMeta().GetId()) {
		memory := st.Volumes.Get(c.GetMemoryVolumeId())
		switch {
		case future > 0 && c.GetPurpose() == argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SCHEDULED && memory != nil:
			future--
			u.addStorage(excess(workload.MemoryVolumeBytes(m), provisionedBytes(memory)), 1)
			u.reserveSnapshots(st, m, c, 1)
		case record.BeingTaken(c) && !record.ForSuspend(c):
			u.reserveSnapshots(st, m, c, 1)
		}
	}
	if future > 0 {
		u.addStorage(workload.MemoryVolumeBytes(m), future)
		u.reserveSnapshots(st, m, nil, future)
	}
}

// reserveSnapshots reserves storage for n snapshots of each of a machine's disks. If a checkpoint c is given, the size
// of the snapshot that it already has of a disk is deducted.
func (u *Usage) reserveSnapshots(st *catalog.State, m *catalogv1.Machine, c *catalogv1.Checkpoint, n uint64) {
	for _, id := range m.GetSpec().GetVolumeIds() {
		v, taken := st.Volumes.Get(id), uint64(0)
		if s := record.Snapshot(v, c.GetSnapshots()[id]); s != nil {
			taken = snapshotBytes(v, s)
		}
		u.addStorage(excess(provisionedBytes(v), taken), n)
	}
}

func snapshotBytes(v *catalogv1.Volume, s *argonv1.Snapshot) uint64 {
	return cmp.Or(s.GetSizeBytes(), v.GetSizeBytes())
}

func (u *Usage) addApp(st *catalog.State, app *catalogv1.App, total, concurrent uint64) {
	u.CPUs += peak(st, app, concurrent, func(s *argonv1.MachineSpec) uint64 { return uint64(max(1, s.GetCpus())) })
	u.MemoryBytes += peak(st, app, concurrent, (*argonv1.MachineSpec).GetMemoryBytes)
	u.IPs += peak(st, app, total, func(s *argonv1.MachineSpec) uint64 { return bridgedNICs(st, s) })
	u.addStorage(app.GetSubvolume().GetSizeBytes(), 1)
	for _, s := range app.GetSubvolume().GetSnapshots() {
		if s.GetBackupJobId() == "" {
			u.addStorage(app.GetSubvolume().GetSizeBytes(), 1)
		}
	}
	layer := func(s *argonv1.MachineSpec) uint64 { return s.GetContainer().GetWritableLayerBytes() }
	u.addStorage(peak(st, app, concurrent, layer), 1)
	for _, size := range reservations(st, app, total) {
		u.addStorage(size, 1)
	}
}

// reservations yields the bytes that the controller will add to the volumes of an app's instances, by volume name.
func reservations(st *catalog.State, app *catalogv1.App, instances uint64) iter.Seq2[string, uint64] {
	return func(yield func(string, uint64) bool) {
		if len(app.GetSpec().GetVolumes()) == 0 || app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
			return
		}
		numbers := appplan.Numbers(st, app, int(min(instances, appplan.MaxInstances)))
		for _, want := range appplan.DistinctVolumes(app.GetSpec().GetVolumes()) {
			for _, n := range numbers {
				name := appplan.VolumeName(want, n)
				size := missingBytes(catalog.NamedIn(&st.Volumes, st.Project(), name), want)
				if size > 0 && !yield(name, size) {
					return
				}
			}
		}
	}
}

// missingBytes returns how much smaller a volume is than an app wants it. The volume is nil if it does not exist.
func missingBytes(v *catalogv1.Volume, want *argonv1.AppVolume) uint64 {
	if v == nil || v.GetRemoving() {
		return cmp.Or(want.GetSizeBytes(), appplan.NewVolumeBytes)
	}
	return excess(want.GetSizeBytes(), provisionedBytes(v))
}

// UsageChange returns a project's usage before and after the writes that lead from st to next.
//
// It is an increase to create a volume that an app has reserved, and to exchange one reservation for another. Neither
// changes the sum, but both together do, so they must not commit concurrently or while the project is over its quota.
// The same holds for asking for instances while earlier ones are still stopping.
func UsageChange(st, next *catalog.State, writes []catalog.Write) (before, after Usage) {
	var added Usage
	for _, w := range writes {
		if w.Deleted {
			continue
		}
		switch r := w.New.(type) {
		case *catalogv1.Volume:
			added.addStorage(excess(provisionedBytes(r), provisionedBytes(w.Old.(*catalogv1.Volume))), 1)
		case *catalogv1.App:
			old := w.Old.(*catalogv1.App)
			added.addStorage(newlyReserved(st, next, old, r), 1)
			added.addExcess(desiredUsage(next, r), desiredUsage(st, old))
		}
	}
	before, after = UsageOf(st), UsageOf(next)
	var kept Usage
	kept.addExcess(after, added)
	return Usage{
		CPUs: min(before.CPUs, kept.CPUs), MemoryBytes: min(before.MemoryBytes, kept.MemoryBytes),
		StorageBytes: min(before.StorageBytes, kept.StorageBytes), IPs: min(before.IPs, kept.IPs),
	}, after
}

// addExcess adds a - b to u, for each resource of which a has more than b.
func (u *Usage) addExcess(a, b Usage) {
	u.CPUs += excess(a.CPUs, b.CPUs)
	u.MemoryBytes += excess(a.MemoryBytes, b.MemoryBytes)
	u.IPs += excess(a.IPs, b.IPs)
	u.addStorage(excess(a.StorageBytes, b.StorageBytes), 1)
}

// desiredUsage returns the usage of the instances that an app's spec calls for, without their volumes.
func desiredUsage(st *catalog.State, app *catalogv1.App) Usage {
	total, concurrent := instanceCounts(st, app.GetSpec())
	one := Usage{}.WithInstance(st, app.GetSpec().GetTemplate())
	u := Usage{CPUs: one.CPUs * concurrent, MemoryBytes: one.MemoryBytes * concurrent, IPs: one.IPs * total}
	u.addStorage(one.StorageBytes, concurrent)
	return u
}

// newlyReserved returns the bytes that app reserves in next, and that old has not reserved for the same volumes in st.
func newlyReserved(st, next *catalog.State, old, app *catalogv1.App) uint64 {
	had, _ := instanceCounts(st, old.GetSpec())
	has, _ := instanceCounts(next, app.GetSpec())
	reserved := maps.Collect(reservations(st, old, had))
	var added Usage
	for name, size := range reservations(next, app, has) {
		added.addStorage(excess(size, reserved[name]), 1)
	}
	return added.StorageBytes
}

func provisionedBytes(v *catalogv1.Volume) uint64 {
	return max(v.GetSizeBytes(), v.GetDesiredSizeBytes())
}

// excess returns by how much a exceeds b, or 0.
func excess(a, b uint64) uint64 { return a - min(a, b) }

// peak returns the largest amount of a resource that an app's instances can hold until its update is complete.
// An update can stall at any point, so each instance counts with the larger of its old and its new size.
func peak(st *catalog.State, app *catalogv1.App, concurrent uint64, amount func(*argonv1.MachineSpec) uint64) uint64 {
	each := amount(app.GetSpec().GetTemplate())
	current, planned := uint64(0), concurrent*each
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		own := amount(m.GetSpec())
		if m.GetAssignment().GetServerId() != "" {
			current += own
		}
		switch {
		case !record.ToRun(m):
		case isSurge(app, m):
			planned += own
		case own > each:
			planned += own - each
		}
	}
	return max(current, planned)
}

// isSurge reports whether an instance is the additional one of a start-first update.
func isSurge(app *catalogv1.App, m *catalogv1.Machine) bool {
	s, of := app.GetSpec(), m.GetInstanceOf()
	return app.GetUpdating() && of.GetNumber() == appplan.SurgeNumber(s) && of.GetRevision() == app.GetRevision() &&
		appplan.StartsFirst(s)
}

// WithInstance returns the usage with one more instance of an app that has no volumes.
func (u Usage) WithInstance(st *catalog.State, template *argonv1.MachineSpec) Usage {
	u.CPUs += uint64(max(1, template.GetCpus()))
	u.MemoryBytes += template.GetMemoryBytes()
	u.IPs += bridgedNICs(st, template)
	u.addStorage(template.GetContainer().GetWritableLayerBytes(), 1)
	return u
}

// instanceCounts returns how many instances an app has, and how many of them run at the same time.
func instanceCounts(st *catalog.State, s *argonv1.AppSpec) (total, concurrent uint64) {
	switch job := s.GetJob(); {
	case job != nil:
		return uint64(job.GetTasks()), uint64(appplan.Parallelism(job))
	case s.GetSingleton(), record.ServerMount(s.GetTemplate()) != nil:
		return 1, 1
	case s.GetEverywhere():
		return uint64(st.Servers.Len()), uint64(st.Servers.Len())
	}
	return uint64(s.GetInstances()), uint64(s.GetInstances())
}

func bridgedNICs(st *catalog.State, s *argonv1.MachineSpec) (n uint64) {
	for _, nic := range s.GetNetworks() {
		if st.Networks.Get(nic.GetNetworkId()).GetSpec().GetBridged() != nil {
			n++
		}
	}
	return n
}

// CheckQuota returns an error if a change from before to after increases an amount beyond its
// limit. A project that is over its quota can therefore still shrink. It also reports whether any
// limited amount increases.
func CheckQuota(q *argonv1.Quota, before, after Usage) (grows bool, err error) {
	for _, r := range []struct {
		name          string
		limit         *uint64
		before, after uint64
		format        func(uint64) string
	}{
		{"vCPU", q.Cpus, before.CPUs, after.CPUs, formatCount},
		{"memory", q.MemoryBytes, before.MemoryBytes, after.MemoryBytes, humanize.IBytes},
		{"storage", q.StorageBytes, before.StorageBytes, after.StorageBytes, humanize.IBytes},
		{"IP", q.Ips, before.IPs, after.IPs, formatCount},
	} {
		if r.limit == nil || r.after <= r.before {
			continue
		}
		if r.after > *r.limit {
			return true, fmt.Errorf("%s quota exceeded: %s requested, for a total of %s (limit %s)",
				r.name, r.format(r.after-r.before), r.format(r.after), r.format(*r.limit))
		}
		grows = true
	}
	return grows, nil
}
