package backupjob

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/firewall"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const (
	desiredRunning = argonv1.DesiredState_DESIRED_STATE_RUNNING
	desiredStopped = argonv1.DesiredState_DESIRED_STATE_STOPPED
	untrusted      = argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED
)

// plan builds the transaction that commits a restore. It does no I/O.
type plan struct {
	*restorer
	txn *catalog.Txn
	// old is the workload that is replaced, if any.
	old backupplan.Workload
	// workloadID and checkpointID identify the restored records.
	workloadID, checkpointID string
	// volumeIDs maps the IDs in the definition to those of the new volumes.
	volumeIDs map[string]string
	// users holds the updated records of the stopped machines and instances that had a replaced volume.
	users map[string]*catalogv1.Machine
	// notes describes the differences from the backup.
	notes []string
}

func (p *plan) notef(format string, args ...any) {
	p.notes = append(p.notes, fmt.Sprintf(format, args...))
}

// isCopy reports whether the subject gets another name or project, so that the original may still exist.
func (p *plan) isCopy() bool {
	return !p.replacesOriginal() && !proto.Equal(p.backup.GetSubject(), p.to)
}

// replacesOriginal reports whether the restore replaces the object that was backed up.
func (p *plan) replacesOriginal() bool {
	saved := cmp.Or(p.definition.GetApp().GetMeta(), p.definition.GetMachine().GetMeta())
	return p.old.Meta != nil && p.old.Meta.GetId() == cmp.Or(saved.GetId(), p.backup.GetSubjectId())
}

func (p *plan) build(ctx context.Context, st *catalog.State) (err error) {
	if p.old, err = p.replaced(st); err != nil {
		return err
	}
	p.workloadID, p.checkpointID = cmp.Or(p.old.Meta.GetId(), catalog.NewID()), catalog.NewID()
	p.volumeIDs, p.users = map[string]string{}, map[string]*catalogv1.Machine{}
	if err := p.volumes(st); err != nil {
		return err
	}
	for id, m := range p.users {
		if id != p.workloadID {
			p.txn.AllowRebinding().Put(m)
		}
	}
	switch st, _ = p.txn.Preview(st); p.to.GetKind() {
	case catalog.KindVolume:
		return nil
	case catalog.KindMachine:
		return p.machine(ctx, st)
	}
	return p.app(ctx, st)
}

// copyLabels gives a restored record its labels. The labels of a replaced record take precedence, because
// policies and firewall rules select them. A copy inherits its labels, so that pruning by the original's
// labels does not remove it.
func (p *plan) copyLabels(to, saved, replaced *argonv1.Meta) error {
	to.Labels, to.DeletionProtection = nil, saved.GetDeletionProtection() && !p.isCopy()
	if replaced != nil {
		if !maps.Equal(saved.GetLabels(), replaced.GetLabels()) {
			p.notef("%s keeps its current labels, which differ from the backup", replaced.GetName())
		}
		to.Labels, to.InheritedLabels = maps.Clone(replaced.GetLabels()), slices.Clone(replaced.GetInheritedLabels())
		return nil
	}
	err := resource.SetLabels(p.to.GetKind(), to, saved.GetLabels(), nil)
	if to.InheritedLabels = saved.GetInheritedLabels(); p.isCopy() {
		resource.InheritLabels(to, saved)
	}
	return err
}

// volumes hands all staged volumes over, and reports the current volumes that have no successor.
func (p *plan) volumes(st *catalog.State) error {
	counterparts := p.counterparts(st, p.old)
	for _, saved := range p.definition.GetVolumes() {
		if err := p.volume(st, saved, counterparts[saved]); err != nil {
			return err
		}
	}
	replaced := slices.Collect(maps.Values(counterparts))
	for _, v := range p.old.Volumes {
		if !slices.Contains(replaced, v) {
			p.notef("volume %s is not in the backup: it is kept, but may no longer be attached", v.GetMeta().GetName())
		}
	}
	return nil
}

// finalName returns the name of a restored volume. old is the volume that it replaces, or nil.
func (p *plan) finalName(st *catalog.State, saved, old *catalogv1.Volume) (string, error) {
	switch name := p.volumeName(saved.GetMeta().GetName()); {
	case saved.GetCheckpointId() != "":
		return "memory-" + strings.ToLower(p.checkpointID), nil
	case old != nil:
		return old.GetMeta().GetName(), nil
	case catalog.Named(&st.Volumes, name) == nil:
		return name, resource.CheckName(catalog.KindVolume, name)
	case !p.options.GetReplace():
		return "", resource.Errorf(resource.ReasonExists,
			"volume %s already exists: rename it, or restore in place with --replace", name)
	case p.to.GetKind() == catalog.KindMachine:
		p.notef("volume %s is restored as %s, because its name is in use", name, p.stagedName(saved))
		return p.stagedName(saved), nil
	default:
		return "", resource.Errorf(resource.ReasonInUse,
			"volume %s does not belong to this %s: rename the volume, or restore under another name with --as",
			name, p.to.GetKind())
	}
}

// volume hands a staged volume over under its final name. old is the volume that it replaces, or nil.
func (p *plan) volume(st *catalog.State, saved, old *catalogv1.Volume) error {
	name, err := p.finalName(st, saved, old)
	if err != nil {
		return err
	}
	if p.blobOf(saved) == nil && slices.Contains(p.old.Volumes, old) {
		p.notef("volume %s is unchanged, because it was excluded from the backup", name)
		p.volumeIDs[saved.GetMeta().GetId()] = old.GetMeta().GetId()
		return nil
	}
	staged, err := p.staged(st, saved)
	if err != nil {
		return err
	}
	v := proto.CloneOf(staged)
	p.volumeIDs[saved.GetMeta().GetId()] = v.GetMeta().GetId()
	v.BackupJobId, v.Medium, v.FloppyBytes = "", saved.GetMedium(), saved.GetFloppyBytes()
	switch {
	case saved.GetCheckpointId() != "":
		v.CheckpointId = p.checkpointID
	case p.to.GetKind() == catalog.KindMachine:
		if v.OriginalId = record.OriginalID(saved); saved.GetOwnerMachineId() != "" || p.isCopy() {
			v.OwnerMachineId = p.workloadID
		}
	}
	switch {
	case p.to.GetKind() == catalog.KindMachine && !record.IsContainer(p.definition.GetMachine()), saved.GetCheckpointId() != "":
	case len(v.GetLostRanges()) > 0 && p.spec.GetRestricted(): // Only a cluster admin may have servers mount a damaged file system.
	case record.Trusted(saved): // The manifest is authentic, so only a server's kernel has written this file system.
		v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_TRUSTED
	}
	if p.definition.GetApp() != nil {
		v.OriginalId = record.OriginalID(saved)
	}
	if err := p.copyLabels(v.GetMeta(), saved.GetMeta(), old.GetMeta()); err != nil {
		return err
	}
	if tenancy.HoldsMessages(st, saved) || p.definition.GetApp().GetSpec().GetTemplate().GetContainer().GetBus() {
		tenancy.MarkMessages(v)
	}
	if old != nil {
		err = p.replaceVolume(st, proto.CloneOf(old), v)
	} else {
		v.Meta.Name = name
		p.txn.PutVolume(v, staged)
	}
	if p.blobOf(saved) == nil {
		p.notef("volume %s is empty, because it was excluded from the backup", name)
	} else if len(v.GetLostRanges()) > 0 && v.GetRestore() == nil {
		p.notes = append(p.notes, describeLoss(v))
	}
	return err
}

// replaceVolume puts v in the place of old, and keeps old under v's staged name.
func (p *plan) replaceVolume(st *catalog.State, old, v *catalogv1.Volume) error {
	name, user := old.GetMeta().GetName(), volumes.MachineUsing(st, old)
	switch {
	case user != nil && old.GetMedium() != v.GetMedium() && p.to.GetKind() == catalog.KindVolume,
		old.GetCheckpointId() != "", old.GetBackupJobId() != "":
		return resource.Errorf(resource.ReasonUnsuitable, "volume %s is another kind of device than the volume in the backup", name)
	case record.IsContainer(user) && !record.Trusted(v):
		return resource.Errorf(resource.ReasonUnsuitable,
			"volume %s is mounted by a container, but the volume in the backup is not trusted", name)
	case record.Active(user) && p.to.GetKind() != catalog.KindVolume:
		return resource.Errorf(resource.ReasonBusy, "%s is still stopping", volumes.DescribeOwner(user))
	}
	err := cmp.Or(volumes.CheckIdle(st, old, "cannot replace"),
		resource.CheckUnprotected(catalog.KindVolume, old.GetMeta()))
	if err != nil {
		return err
	}
	if id := user.GetMeta().GetId(); user != nil {
		m := cmp.Or(p.users[id], proto.CloneOf(user))
		if i := slices.Index(m.GetSpec().GetVolumeIds(), old.GetMeta().GetId()); i >= 0 {
			m.Spec.VolumeIds[i] = v.GetMeta().GetId()
		}
		if p.users[id], m.Assignment.ActiveHardware = m, nil; !record.IsInstance(m) {
			v.OwnerMachineId, v.OriginalId = old.GetOwnerMachineId(), cmp.Or(v.GetOriginalId(), record.OriginalID(old))
		}
		if !record.IsContainer(m) {
			v.Trust = untrusted
		}
	}
	if !record.Trusted(old) {
		old.Trust = untrusted
	}
	holdsMessages := tenancy.HoldsMessages(st, old)
	old.OwnerMachineId, old.Meta.Labels, old.Meta.InheritedLabels = "", map[string]string{backupplan.LabelBackup: backupplan.Replaced}, nil
	if holdsMessages {
		tenancy.MarkMessages(old)
	}
	p.txn.SwapVolumeNames(old, v)
	p.notef("the previous content of volume %s is kept in volume %s: remove it once you have checked the restore",
		name, old.GetMeta().GetName())
	return nil
}

func (p *plan) meta(saved *argonv1.Meta) (*argonv1.Meta, error) {
	meta := cmp.Or(proto.CloneOf(p.old.Meta), &argonv1.Meta{Id: p.workloadID, Name: p.to.GetName(), Project: p.to.GetProject()})
	if p.old.Meta != nil {
		meta.LastChange = &argonv1.Change{By: p.spec.GetStartedBy(), Time: timestamppb.New(p.Now()), FromRevision: meta.GetRevision()}
	}
	return meta, p.copyLabels(meta, saved, p.old.Meta)
}

// keepsUUID reports whether a restored machine can have the system UUID that it had at the backup.
func (p *plan) keepsUUID(st *catalog.State, m *catalogv1.Machine) bool {
	saved := record.SystemUUID(p.definition.GetMachine())
	if saved == record.SystemUUID(p.old.Machine) {
		return true
	}
	other := resource.MachineWithUUID(st, saved, m.GetMeta().GetId())
	if other != nil {
		p.notef("machine %s has the same system UUID, so the restored machine gets a new one", other.GetMeta().GetName())
	}
	return other == nil
}

func (p *plan) machine(ctx context.Context, st *catalog.State) (err error) {
	saved := p.definition.GetMachine()
	m := cmp.Or(proto.CloneOf(p.old.Machine), machines.New(nil, saved.GetSpec(), true, p.Now()))
	if m.Meta, err = p.meta(saved.GetMeta()); err != nil {
		return err
	}
	m.Spec, m.Restricted, m.Assignment.ActiveHardware = proto.CloneOf(saved.GetSpec()), m.GetRestricted() || saved.GetRestricted(), nil
	m.Spec.VolumeIds = nil
	for _, id := range saved.GetSpec().GetVolumeIds() {
		if restored, ok := p.volumeIDs[id]; ok {
			m.Spec.VolumeIds = append(m.Spec.VolumeIds, restored)
		}
	}
	p.adaptSpec(st, m.GetSpec())
	if err := p.keepRestrictions(m.GetSpec()); err != nil {
		return err
	}
	p.dropMissing(st, m.GetSpec())
	// With a new identity, cloud-init runs again and configures the new MAC addresses.
	if m.OriginalId = ""; p.chooseAddresses(st, m.GetMeta(), m.GetSpec().GetNetworks()) && p.keepsUUID(st, m) {
		m.OriginalId = record.OriginalID(saved)
	} else {
		m.Spec.SystemUuid = ""
	}
	m.MachineVersion, m.RequiredGrants = saved.GetMachineVersion(), saved.GetRequiredGrants()
	m.Run = &catalogv1.MachineRun{Desired: desiredStopped, GenerationId: catalog.NewGeneration()}
	m.Status.State, m.Status.Since = argonv1.MachineState_MACHINE_STATE_STOPPED, timestamppb.New(p.Now())
	if (record.ToRun(saved) || p.options.GetLive() && p.spec.GetType() == record.JobRestore) &&
		!p.options.GetStopped() && !m.GetSpec().GetTemplate() {
		m.Run.Desired, m.Status.State = desiredRunning, argonv1.MachineState_MACHINE_STATE_PENDING
	}
	if p.definition.GetCheckpoint() == nil {
		err = machines.PlanRestore(ctx, p.write(st, p.txn), p.old.Machine, m)
	} else {
		err = p.machineWithMemory(ctx, st, m)
	}
	if err != nil {
		return err
	}
	successors := firewall.Successors{saved.GetMeta().GetId(): p.workloadID}
	successors.AddAddresses(saved, p.workloadID)
	successors.AddAddresses(p.old.Machine, p.workloadID)
	return p.firewall(ctx, st, []*catalogv1.Machine{m}, successors)
}

// machineWithMemory restores a machine as if it had been suspended.
func (p *plan) machineWithMemory(ctx context.Context, st *catalog.State, m *catalogv1.Machine) error {
	saved := p.definition.GetCheckpoint()
	m.Run.Resume = &argonv1.Resume{CheckpointId: p.checkpointID, BootOnFailure: true}
	if m.Run.GenerationId = record.NextGeneration(saved.GetMachine(), m.GetRun().GetGenerationId()); !record.ToRun(m) {
		m.Run.Desired, m.Status.State = argonv1.DesiredState_DESIRED_STATE_SUSPENDED, argonv1.MachineState_MACHINE_STATE_SUSPENDED
	}
	if err := machines.PlanRestore(ctx, p.write(st, p.txn), p.old.Machine, m); err != nil {
		return err
	}
	sameMAC := func(a, b *argonv1.NetworkInterface) bool { return a.GetMac() == b.GetMac() }
	if !slices.EqualFunc(m.GetSpec().GetNetworks(), p.definition.GetMachine().GetSpec().GetNetworks(), sameMAC) {
		p.notef("the guest uses its former MAC and IP addresses, which are blocked, until it reboots")
	}
	c := &catalogv1.Checkpoint{
		Meta:  &argonv1.Meta{Id: p.checkpointID, Name: "restored-" + strings.ToLower(p.checkpointID), Project: p.to.GetProject()},
		State: argonv1.CheckpointState_CHECKPOINT_STATE_READY, Purpose: argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND,
		MachineId: p.workloadID, MemoryVolumeId: p.volumeIDs[saved.GetMemoryVolumeId()],
		OriginalId: record.OriginalID(saved), Machine: proto.CloneOf(m),
		Platform: saved.GetPlatform(), Taken: saved.GetTaken(), MemoryBytes: saved.GetMemoryBytes(), StoredBytes: saved.GetStoredBytes(),
	}
	c.Machine.Status, c.Machine.Run.Resume = nil, nil
	c.Machine.Assignment.ActiveHardware = record.HardwareAt(m, &catalogv1.Checkpoint{Machine: saved.GetMachine()})
	p.txn.Create(c)
	return nil
}

func (p *plan) app(ctx context.Context, st *catalog.State) (err error) {
	saved := p.definition.GetApp()
	app := &catalogv1.App{Spec: proto.CloneOf(saved.GetSpec()), Desired: desiredStopped, Restricted: saved.GetRestricted()}
	app.RequiredGrants = saved.GetRequiredGrants()
	if record.IsShare(saved) {
		app.OriginalId = record.OriginalID(saved)
	}
	if app.Meta, err = p.meta(saved.GetMeta()); err != nil {
		return err
	}
	switch job := saved.GetSpec().GetJob(); {
	case saved.GetDesired() != desiredRunning || p.options.GetStopped():
	case job != nil && job.GetSchedule() == "" && !p.isAwaited(st, app):
		p.notef("the job is stopped, so that it does not run a second time")
	case job != nil && p.lacksVolume(st, saved):
		p.notef("the job is stopped, because it mounts a volume that is not in its backup: " +
			"starting the job creates that volume empty, unless you restore the volume first")
	case job != nil && job.GetSchedule() == "":
		p.notef("the job runs again, because another app depends on it")
		app.Desired = desiredRunning
	default:
		app.Desired = desiredRunning
	}
	for _, mount := range app.GetSpec().GetVolumes() {
		mount.Name = p.mountName(st, mount.GetName())
		if v := catalog.Named(&st.Volumes, appplan.VolumeName(mount, 1)); v != nil {
			matchVolume(mount, v)
		}
	}
	if err := p.subvolume(st, app); err != nil {
		return err
	}
	p.adaptSpec(st, app.GetSpec().GetTemplate())
	if err := p.keepAppRestrictions(app); err != nil {
		return err
	}
	p.stopIfMountDropped(saved, app)
	p.stopIfSharingFiles(app)
	p.instanceAddresses(st, app)
	p.leaveMissingGroup(st, app.GetSpec().GetTemplate().GetContainer())
	p.keepRollbackTarget(st, app)
	if err := apps.PlanRestore(ctx, p.write(st, p.txn), p.old.App, app, p.Now()); err != nil {
		return err
	}
	p.startAwaitedJobs(st, app)
	instances, successors := p.instances(st, app)
	return p.firewall(ctx, st, instances, successors)
}

// keepRollbackTarget continues the update that was incomplete in the backup, so that a new app can be rolled back.
// The earlier revision differs only in its container, because the firewall rules cover only the restored NICs.
func (p *plan) keepRollbackTarget(st *catalog.State, app *catalogv1.App) {
	history := p.definition.GetApp().GetHistory()
	if len(history) == 0 || p.old.App != nil || p.isDrill() {
		return
	}
	earlier, container := proto.CloneOf(app), proto.CloneOf(history[0].GetSpec().GetTemplate().GetContainer())
	schema.RewriteReferences(&argonv1.Machine{Spec: &argonv1.MachineSpec{Container: container}}, p.newName)
	p.leaveMissingGroup(st, container)
	earlier.Spec.Template.Container = container
	if err := apps.Validate(st, earlier); err != nil {
		p.notef("the backup was made during an update, which cannot be rolled back here: %v", err)
		return
	}
	p.notef("the backup was made during an update: if the app does not work, roll it back")
	app.History = []*argonv1.AppRevision{{Revision: 1, Spec: earlier.GetSpec(), Since: timestamppb.New(p.Now())}}
	app.Updating, app.Unverified = true, true
}

// mountName returns the name under which a saved volume is restored. The name can contain {instance}.
func (p *plan) mountName(st *catalog.State, name string) string {
	for _, saved := range p.definition.GetVolumes() {
		if saved.GetMeta().GetName() == name {
			return st.Volumes.Get(p.volumeIDs[saved.GetMeta().GetId()]).GetMeta().GetName()
		}
	}
	return p.volumeName(name)
}

// leaveMissingGroup takes a new app out of a messaging group whose owner neither exists nor is being restored.
func (p *plan) leaveMissingGroup(st *catalog.State, c *argonv1.Container) {
	owner := &argonv1.BackupSubject{Kind: catalog.KindApp, Name: c.GetMessagingGroup(), Project: p.to.GetProject()}
	if owner.GetName() == "" || p.old.App != nil || catalog.Named(&st.Apps, owner.GetName()) != nil {
		return
	}
	if !slices.ContainsFunc(p.entries, func(e *restorer) bool { return proto.Equal(e.to, owner) }) {
		p.notef("the app is not in the messaging group of app %s, which does not exist here", owner.GetName())
		c.MessagingGroup = ""
	}
}

// lacksVolume reports whether a job mounts a volume that neither its backup nor the cluster has.
func (p *plan) lacksVolume(st *catalog.State, saved *catalogv1.App) bool {
	return slices.ContainsFunc(backupplan.MountedNames(st, saved), func(name string) bool {
		return catalog.Named(&st.Volumes, p.mountName(st, name)) == nil
	})
}

// matchVolume updates the storage settings that an app's spec states to those of the restored volume.
func matchVolume(mount *argonv1.AppVolume, v *catalogv1.Volume) {
	if mount.Local = driver.Of(v).Local; mount.GetReplicas() != 0 {
		mount.Replicas = driver.ReplicasOf(v)
	}
	if s := mount.GetStorage(); s != nil {
		s.Encrypted = s.GetEncrypted() && v.GetStorage().GetEncrypted()
		if s.Class, s.ServerLabels = v.GetStorage().GetClass(), v.GetStorage().GetServerLabels(); s.GetStore() != "" {
			s.Store = driver.StoreName(v)
		}
	}
}

// instanceAddresses chooses the addresses in an app's template. A share asks for its former addresses,
// because its clients may have mounted it by address.
func (p *plan) instanceAddresses(st *catalog.State, app *catalogv1.App) {
	nics, had := app.GetSpec().GetTemplate().GetNetworks(), p.definition.GetMachine().GetSpec().GetNetworks()
	switch keep := p.options.GetKeepAddresses(); {
	case p.old.App != nil: // The instances keep their addresses.
	case keep && app.GetSpec().GetInstances() != 1:
		p.notef("the instances get new addresses, because only an app with one instance can request its own")
	case (keep || record.IsShare(app)) && len(had) == len(nics):
		for i, nic := range nics {
			nic.Mac, nic.Addresses = had[i].GetMac(), slices.Clone(had[i].GetAddresses())
		}
	}
	p.chooseAddresses(st, cmp.Or(catalog.Named(&st.Machines, appplan.Name(app, 1)).GetMeta(), app.GetMeta()), nics)
}

// newName translates a reference in the backup.
func (p *plan) newName(ref schema.Reference) string {
	return cmp.Or(p.names[resource.Object{Kind: ref.Kind, Name: ref.Name}], ref.Name)
}

// adaptSpec translates the references in a spec, and drops the mounts and the ports that the workload cannot have.
func (p *plan) adaptSpec(st *catalog.State, s *argonv1.MachineSpec) {
	schema.RewriteReferences(&argonv1.Machine{Spec: s}, p.newName)
	if p.isDrill() {
		isolate(s)
	}
	for _, nic := range s.GetNetworks() {
		nic.NetworkId = networks.NetworkID(st, cmp.Or(p.options.GetNetwork(), nic.GetNetworkId()))
		renamed := p.isCopy() && p.to.GetName() != p.backup.GetSubject().GetName()
		if renamed && !p.options.GetKeepAddresses() { // A copy must not attract the original's traffic.
			nic.Aliases, nic.AllowedIps, nic.AllowedMacs = nil, nil, nil
		}
	}
	p.dropOtherShares(st, s)
	p.dropExternalShares(st, s)
	s.Ports = slices.DeleteFunc(s.Ports, func(port *argonv1.PublishedPort) bool {
		err := machines.CheckPortsFree(st, p.to.GetName(), []*argonv1.PublishedPort{port})
		if err != nil {
			p.notef("port %s is not published, because it is in use or its address does not exist",
				record.FormatPort(port.GetClusterPort(), port.GetUdp()))
		}
		return err != nil
	})
}

// dropOtherShares keeps a new workload from a share that only has the name of the share that its original mounted.
func (p *plan) dropOtherShares(st *catalog.State, s *argonv1.MachineSpec) {
	s.Shares = slices.DeleteFunc(s.Shares, func(mount *argonv1.ShareMount) bool {
		share, savedID := sharerecord.Named(st, mount.GetName()), p.definition.GetShareIds()[mount.GetName()]
		switch {
		case share == nil || p.old.Meta != nil || savedID == record.OriginalID(share):
			return false
		case savedID == "": // An earlier version of Argon made the backup.
			p.notef("share %s is mounted by its name, because the backup lacks its ID: check that it is the right share", mount.GetName())
			return false
		}
		p.notef("share %s is not mounted, because it is neither the original share nor restored from it", mount.GetName())
		return true
	})
}

// dropExternalShares keeps a tenant's app from regaining a mount whose grant has been withdrawn, even in an admin's restore.
func (p *plan) dropExternalShares(st *catalog.State, s *argonv1.MachineSpec) {
	needsGrant := p.definition.GetApp().GetRestricted() && p.old.Meta == nil // Otherwise keepRestrictions applies.
	s.Shares = slices.DeleteFunc(s.Shares, func(mount *argonv1.ShareMount) bool {
		e := sharerecord.External(st, mount.GetExternal())
		granted := slices.Contains(e.GetSpec().GetProjects(), record.ProjectName(st.Project()))
		if mount.GetExternal() == "" || granted || e != nil && !needsGrant {
			return false
		}
		p.notef("external share %s is not mounted, because it is missing or not granted to the project", mount.GetExternal())
		return true
	})
}

// dropMissing removes the shares and devices that this cluster lacks from a machine's spec.
func (p *plan) dropMissing(st *catalog.State, s *argonv1.MachineSpec) {
	missing := func(exists bool, kind, name string) bool {
		if !exists {
			p.notef("the machine has no access to %s %s, which does not exist here", kind, name)
		}
		return !exists
	}
	s.Shares = slices.DeleteFunc(s.Shares, func(use *argonv1.ShareMount) bool {
		network := sharerecord.NetworkID(sharerecord.Named(st, use.GetName()).GetSpec().GetTemplate())
		reachable := slices.ContainsFunc(s.GetNetworks(), func(nic *argonv1.NetworkInterface) bool { return nic.GetNetworkId() == network })
		return missing(network != "" && reachable, "share", use.GetName())
	})
	s.DevicePools = slices.DeleteFunc(s.DevicePools, func(name string) bool {
		return missing(placement.DevicePool(st, name) != nil, "device pool", name)
	})
}

// chooseAddresses clears the addresses that the NICs cannot or should not keep, and reports whether they
// keep their MAC addresses.
func (p *plan) chooseAddresses(st *catalog.State, owner *argonv1.Meta, nics []*argonv1.NetworkInterface) (keepsMACs bool) {
	required := p.options.GetKeepAddresses()
	if keepsMACs = required || !p.isCopy() && networks.CheckMACsFree(st, owner.GetName(), nics) == nil; !keepsMACs && !p.isCopy() {
		p.notef("a MAC address is in use, so the NICs get new addresses")
	}
	for _, nic := range nics {
		if !keepsMACs {
			nic.Mac, nic.Addresses = "", nil
		}
		nic.Addresses = slices.DeleteFunc(nic.Addresses, func(address string) bool {
			probe := &argonv1.MachineSpec{
				Networks: []*argonv1.NetworkInterface{{NetworkId: nic.GetNetworkId(), Addresses: []string{address}}},
			}
			err := networks.JoinNetworks(st, &catalogv1.Machine{Meta: owner, Spec: probe})
			// Every cluster generates its own IPv6 prefixes, so such an address is never required.
			generated := reasonOf(err) == resource.ReasonInvalid && strings.HasPrefix(address, "fd")
			drop := err != nil && (!required || generated)
			if drop {
				p.notef("address %s is in use or outside the network, and is replaced", address)
			}
			return drop
		})
	}
	return keepsMACs
}
