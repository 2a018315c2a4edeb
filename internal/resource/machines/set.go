package machines

import (
	"cmp"
	"context"
	"slices"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// keepSettings gives the spec of an update its canonical form, so that a spec which created a machine never changes it.
func keepSettings(w standard.Write, old, m *catalogv1.Machine) {
	had, s := old.GetSpec(), m.GetSpec()
	if !w.Masks("spec.cpus") { // In an app's template, 0 is a valid setting, so the field is not declared as computed.
		s.Cpus = cmp.Or(s.GetCpus(), had.GetCpus())
	}
	s.Stopped = s.GetStopped() || s.GetTemplate()
	s.Image, s.Storage = cmp.Or(s.GetImage(), had.GetImage()), cmp.Or(s.GetStorage(), had.GetStorage())
	if architectureOf(old) == architectureOf(m) && (s.GetModel() != nil || had.GetModel() != nil) {
		s.Model = cmp.Or(s.GetModel(), &argonv1.Model{})
		s.Model.Architecture = had.GetModel().GetArchitecture()
	}
	if c := s.GetContainer(); c != nil && len(c.GetMounts()) == 0 {
		c.Mounts = had.GetContainer().GetMounts()
	}
	if len(s.GetPorts()) == len(had.GetPorts()) && len(addedPorts(m, old)) == 0 {
		s.Ports = had.GetPorts() // Their order has no meaning.
	}
	schema.OmitEmpty(s)
	stored := w.State.Machines.Get(m.GetMeta().GetId())
	keepVolumes(w.State, stored, had, s)
	keepDisks(w, stored, had, s)
}

// update is the change of one machine.
type update struct {
	standard.Write
	// had and want are the specs as clients see them.
	had, want *argonv1.MachineSpec
	// old is the stored record, and m is the record that replaces it.
	old, m *catalogv1.Machine
}

// sets reports whether the update changes a field of the spec, or repeats its value explicitly.
func (u update) sets(field string) bool { return u.Masks("spec."+field) || u.changes(field) }

func (u update) changes(field string) bool { return !schema.EqualAt(u.had, u.want, field) }

// planUpdate gives m its stored form. The agent then applies the settings that can change while the machine runs.
func planUpdate(ctx context.Context, w standard.Write, shown, m *catalogv1.Machine) error {
	st, old := w.State, w.State.Machines.Get(m.GetMeta().GetId())
	u := update{Write: w, had: shown.GetSpec(), want: m.GetSpec(), old: old, m: m}
	m.Spec = storedSpec(u.want)
	m.Spec.VolumeIds, m.Spec.CloudInit = slices.Clone(old.GetSpec().GetVolumeIds()), proto.CloneOf(old.GetSpec().GetCloudInit())
	if err := cmp.Or(checkSameMounts(subject(m), u.had, u.want), u.checkSettings()); err != nil {
		return err
	}
	if err := u.setDevices(); err != nil {
		return err
	}
	if err := u.updateVolumes(ctx); err != nil {
		return err
	}
	if u.sets("machine_version") {
		if err := setMachineVersion(st, m, u.want.GetMachineVersion()); err != nil {
			return err
		}
	}
	if err := planShareMounts(old, m); err != nil {
		return err
	}
	if err := cmp.Or(checkResize(st, old, m), checkSchedulingChange(w.Env.Ledgers, st, old, m)); err != nil {
		return err
	}
	w.Report.PendingRestart = apiview.PendingRestart(old, m)
	switch {
	case u.changes("stopped") && u.want.GetStopped():
		return planStop(st, m, false)
	case u.changes("stopped"):
		after, _ := w.Txn.Preview(st) // It has the new volumes.
		return planStart(w.Env, after, m, argonv1.BootFrom_BOOT_FROM_UNSPECIFIED)
	case record.ToRun(m) && len(w.Report.PendingRestart) > 0:
		return checkStartable(ctx, w, old, m)
	}
	return nil
}

func (u update) checkSettings() error {
	switch {
	case u.m.GetRun().GetResume() != nil && (u.changes("cpus") || u.changes("memory_bytes")):
		return resource.Errorf(resource.ReasonSuspended,
			"%s: cannot change vCPUs or memory before it resumes from saved memory: resume it first", subject(u.old))
	case u.m.GetMeta().GetName() != u.old.GetMeta().GetName():
		return resource.CheckRenamable(u.State, catalog.KindMachine, u.old.GetMeta())
	}
	return nil
}

// setMachineVersion pins a machine to a version of its machine type, or unpins it if the version is "".
func setMachineVersion(st *catalog.State, m *catalogv1.Machine, version string) error {
	about := subject(m)
	switch {
	case !hardware.IsQEMUPC(m.GetSpec().GetModel()):
		return resource.Errorf(resource.ReasonUnsuitable, "%s: only x86-64 machines in QEMU have a machine version", about)
	case version == "":
	case !record.IsSupportedVersion(version):
		return resource.Invalidf("%s: invalid machine version %.20q (want %s or later)", about, version, record.OldestQEMU)
	case !record.CanPin(version, "", st.Servers.Values()):
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: no server's QEMU has machine version %s: choose an older one", about, version)
	}
	m.MachineVersion = version
	return nil
}

// checkResize returns an error if a running machine would grow beyond the free capacity of its
// server, or would grow while it is migrating.
func checkResize(st *catalog.State, old, m *catalogv1.Machine) error {
	at, about := m.GetAssignment().GetServerId(), subject(m)
	hadCPUs, hadMemory := record.Resized(old)
	cpus, memory := record.Resized(m)
	if at == "" || m.GetAssignment().GetActiveHardware() == nil || cpus <= hadCPUs && memory <= hadMemory {
		return nil
	}
	if m.GetAssignment().GetMigration() != nil {
		return resource.Errorf(resource.ReasonBusy, "%s is being migrated: wait for the migration to finish", about)
	}
	if free := placement.FreeFor(st, at, placement.NeedOf(m)); cpus > hadCPUs+free.GetCpus() || memory > hadMemory+free.GetMemoryBytes() {
		return resource.Errorf(resource.ReasonNoCapacity, "%s: server %s has only %d CPUs and %s of memory free: migrate the machine first",
			about, resource.ServerName(st, at), free.GetCpus(), humanize.IBytes(free.GetMemoryBytes()))
	}
	return nil
}

// addedPorts returns the ports that m publishes and old does not.
func addedPorts(old, m *catalogv1.Machine) []*argonv1.PublishedPort {
	return slices.DeleteFunc(slices.Clone(m.GetSpec().GetPorts()), func(p *argonv1.PublishedPort) bool {
		return slices.ContainsFunc(old.GetSpec().GetPorts(), func(had *argonv1.PublishedPort) bool { return proto.Equal(p, had) })
	})
}

// claimPorts checks the ports that m publishes and old does not. old may be nil. The NICs must be complete.
func claimPorts(st *catalog.State, txn *catalog.Txn, old, m *catalogv1.Machine) error {
	added := addedPorts(old, m)
	if len(added) == 0 {
		return nil
	}
	txn.Serialize(st.Revision) // Ports can overlap without being equal, so no claim protects them.
	return cmp.Or(CheckPortsFree(st, cmp.Or(old, m).GetMeta().GetName(), added), networks.CheckPortsRoutable(st, m))
}

// setDevices changes disks, NICs and firmware. On a running machine, all devices except the boot
// device are hot-plugged or hot-unplugged.
func (u update) setDevices() error {
	disks, err := u.diskChanges()
	if err != nil {
		return err
	}
	needsStop, nics := u.changeThatNeedsStop(disks), u.changes("networks")
	storage := disks.plugs() || u.sets("cd") || u.sets("floppy")
	if !storage && !nics && needsStop == "" {
		return nil
	}
	if err := checkDevicesChangeable(u.State, u.old, needsStop, nics, storage); err != nil {
		return err
	}
	if isPlaced(u.m) { // The agent may not have recorded the active hardware yet.
		u.m.Assignment.ActiveHardware = record.EffectiveHardware(u.old)
	}
	if err := u.setDisks(disks); err != nil {
		return err
	}
	if err := u.setMedia(); err != nil || !nics {
		return err
	}
	return setNetworks(u.State, u.m, u.old)
}

func isPlaced(m *catalogv1.Machine) bool { return m.GetAssignment().GetServerId() != "" }

func (u update) setMedia() error {
	if u.sets("cd") {
		if err := changeMedium(u.Write, u.m, cd, u.want.GetCd()); err != nil {
			return err
		}
	}
	if u.sets("floppy") {
		if err := changeMedium(u.Write, u.m, floppy, u.want.GetFloppy()); err != nil {
			return err
		}
	}
	if record.Active(u.m) {
		return nil
	}
	return addStateVolumes(u.Write, u.m, u.State.Volumes.Get(u.old.GetSpec().GetVolumeIds()[0]))
}

// checkDevicesChangeable returns an error if a machine's state allows no change of its NICs or its storage.
func checkDevicesChangeable(st *catalog.State, m *catalogv1.Machine, needsStop string, nics, storage bool) error {
	name := m.GetMeta().GetName()
	if err := resource.CheckFenced(st, m, "change the devices of machine "+name); err != nil {
		return err
	}
	switch runs := isPlaced(m); {
	case record.KeepsMemory(m):
		return resource.Errorf(resource.ReasonSuspended,
			"%s is suspended or resuming from saved memory, so its devices cannot change: resume it first",
			subject(m))
	case record.Active(m) && needsStop != "":
		return resource.Errorf(resource.ReasonRunning,
			"%s is running or starting: %s can only be changed while it is stopped",
			subject(m), needsStop).
			Suggest(resource.Remedy(resource.ActionStop, "machine", name))
	case runs && !record.ToRun(m):
		return resource.Errorf(resource.ReasonBusy, "%s is stopping: wait until it has stopped",
			subject(m))
	case m.GetAssignment().GetMigration() != nil || m.GetAssignment().GetMove() != nil:
		return resource.Errorf(resource.ReasonBusy, "%s is being migrated or restarted: wait until it is running again",
			subject(m))
	case runs && !acceptsDevices(m, nics, storage):
		return resource.Errorf(resource.ReasonRunning,
			"%s is running, and its hardware does not support hot-plugging this device",
			subject(m)).
			Suggest(resource.Remedy(resource.ActionStop, "machine", name))
	}
	return nil
}

// changeThatNeedsStop names a change that a running machine cannot follow, or returns "".
func (u update) changeThatNeedsStop(disks diskChanges) string {
	for _, f := range schema.Fields(u.m, schema.NeedsStop) {
		if !f.Equal(u.old, u.m) {
			return f.Path
		}
	}
	if disks.reorders {
		return "the boot disk and the order of disks"
	}
	return ""
}
