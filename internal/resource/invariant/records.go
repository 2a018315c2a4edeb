package invariant

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/firewall"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// This file has one function with the invariants of each kind of record.

const removed = argonv1.DesiredState_DESIRED_STATE_REMOVED

func checkRecords(r *report, st *catalog.State) {
	each(r, st, catalog.KindMachine, st.Machines.Values(), checkMachine)
	each(r, st, catalog.KindApp, st.Apps.Values(), checkApp)
	each(r, st, catalog.KindVolume, st.Volumes.Values(), checkVolume)
	each(r, st, catalog.KindCheckpoint, st.Checkpoints.Values(), checkCheckpoint)
	each(r, st, catalog.KindImage, st.Images.Values(), checkImage)
	each(r, st, catalog.KindNetwork, st.Networks.Values(), checkNetwork)
	each(r, st, catalog.KindSecret, st.Secrets.Values(), noRules)
	each(r, st, catalog.KindFirewallRule, st.Firewall.Values(), checkFirewallRule)
	each(r, st, catalog.KindFloatingIP, st.FloatingIPs.Values(), checkFloatingIP)
	each(r, st, catalog.KindRoute, st.Routes.Values(), checkRoute)
	each(r, st, catalog.KindProject, st.Projects.Values(), checkProject)
	each(r, st, catalog.KindBackupJob, st.BackupJobs.Values(), checkBackupJob)
	each(r, st, catalog.KindTask, st.Tasks.Values(), checkTask)
	for _, kind := range schema.Kinds() {
		if !catalog.OwnedByProjects(kind) && kind != catalog.KindProject {
			each(r, st, kind, st.From(kind, ""), noRules)
		}
	}
}

// noRules is for a kind that has only the invariants of all records.
func noRules[T any](subject, T) {}

func checkRoute(s subject, r *catalogv1.Route) {
	for other := range s.st.RoutesOfHost(r.GetSpec().GetHost()) {
		samePath := strings.EqualFold(other.GetSpec().GetPathPrefix(), r.GetSpec().GetPathPrefix())
		if other.GetMeta().GetId() != r.GetMeta().GetId() && (samePath || !s.st.Owns(other)) {
			s.validate(fmt.Errorf("route %s has the same host, and the same path or another project", record.QualifiedName(other)))
		}
	}
}

func checkMachine(s subject, m *catalogv1.Machine) {
	if m.GetRun().GetDesired() == removed {
		s.pending("removal", true)
		return
	}
	s.pending("migration", m.GetAssignment().GetMigration() != nil)
	if target := m.GetFailoverTarget().GetServerId(); target != "" {
		s.pending("change of its failover target", target == m.GetAssignment().GetServerId() || !s.st.Servers.Has(target))
	}
	if id := m.GetInstanceOf().GetAppId(); id != "" {
		s.ownedBy(catalog.KindApp, id, s.st.Apps.Has(id))
	} else {
		checkWorkload(s, m)
	}
	for _, id := range m.GetSpec().GetVolumeIds() {
		v := s.st.Volumes.Get(id)
		s.needs(catalog.KindVolume, id, s.st.Owns(v))
		if v.GetTrust() == argonv1.VolumeTrust_VOLUME_TRUST_TRUSTED && !record.IsContainer(m) {
			s.validate(fmt.Errorf("the machine can write to volume %s, which servers may mount", v.GetMeta().GetName()))
		}
	}
	id := m.GetRun().GetResume().GetCheckpointId()
	s.needs(catalog.KindCheckpoint, id, s.st.Checkpoints.Has(id))
}

func checkApp(s subject, app *catalogv1.App) {
	if app.GetDesired() == removed {
		s.pending("removal", true)
		return
	}
	var refusal *resource.Error
	if err := apps.Validate(s.st, app); errors.As(err, &refusal) && refusal.Detail.GetReason() != resource.ReasonInvalid {
		s.add(Warning, Valid, "%v", err) // The spec is well-formed, but another object has changed.
	} else {
		s.validate(err)
	}
	if record.IsShare(app) {
		s.validate(shares.CheckStored(s.st, app))
	}
	checkWorkload(s, app)
	id := app.GetSpec().GetTemplate().GetContainer().GetImageId()
	s.needs(catalog.KindImage, id, s.st.Owns(s.st.Images.Get(id)))
}

// checkWorkload checks the spec of a virtual machine or the instance template of an app.
func checkWorkload(s subject, r catalog.Record) {
	spec := tenancy.SpecOf(r)
	for _, nic := range spec.GetNetworks() {
		s.needs(catalog.KindNetwork, nic.GetNetworkId(), tenancy.Network(s.st, nic.GetNetworkId()) != nil)
	}
	for _, port := range spec.GetPorts() {
		if owner := machines.OtherPublisher(s.st, r.(record.Named).GetMeta().GetName(), port); owner != "" {
			s.add(Violation, Claim, "port %d is also published by %s", port.GetClusterPort(), owner)
		}
	}
	checkPrivileges(s, r)
}

// checkPrivileges only warns, because cluster admins need no grant, and a workload keeps its host
// access when a grant is withdrawn. It skips the default project, in which cluster admins work.
func checkPrivileges(s subject, r catalog.Record) {
	if s.st.Project() == "" {
		return
	}
	for _, need := range tenancy.NeedsOf(s.st, r) {
		if !record.HasHostAccess(s.st.ProjectByKey(s.st.Project()), need.Feature) {
			s.add(Warning, Privilege, "uses %s, which its project does not allow", need.What)
		}
	}
}

func checkVolume(s subject, v *catalogv1.Volume) {
	if v.GetRemoving() {
		s.pending("removal", true)
		return
	}
	s.validate(volumes.CheckStored(v))
	if project := s.st.ProjectByKey(v.GetMeta().GetProject()); project.GetSpec().GetRequireEncryption() && !v.GetStorage().GetEncrypted() {
		s.validate(errors.New("its project requires encryption"))
	}
	s.pending("recovery", v.GetRecovery() != nil)
	s.pending("import", v.GetTemporaryFor() != nil)
	s.pending("restore", v.GetRestore() != nil || v.GetBackupJobId() != "")
	s.pending("rollback", v.GetRollbackTo() != 0)
	s.pending("move to another store", v.GetMove() != nil)
	s.ownedBy(catalog.KindCheckpoint, v.GetCheckpointId(), s.st.Checkpoints.Has(v.GetCheckpointId()))
	base := v.GetBase()
	s.needs(catalog.KindImage, base.GetImageId(), s.st.Images.Has(base.GetImageId()))
	parent := record.Snapshot(s.st.Volumes.Get(base.GetVolumeId()), base.GetSnapshotId())
	s.needs("a snapshot of volume", base.GetVolumeId(), parent != nil)
	users := slices.DeleteFunc(slices.Collect(s.st.MachinesOf(v.GetMeta().GetId())), func(m *catalogv1.Machine) bool {
		return m.GetInstanceOf() != nil && !record.HasGuest(m) // A job can hand its volume over to an app.
	})
	if len(users) > 1 {
		s.add(Violation, Claim, "is a disk of %d workloads", len(users))
	}
	for _, snapshot := range v.GetSnapshots() {
		checkSnapshot(subject{s.report, s.st, "snapshot", s.name + "/" + snapshot.GetName()}, v, snapshot)
	}
}

func checkSnapshot(s subject, v *catalogv1.Volume, snapshot *argonv1.Snapshot) {
	if snapshot.GetRemoving() || v.GetRollbackTo() == snapshot.GetId() {
		return // The snapshot stays for as long as a clone or a rollback needs it.
	}
	s.pending("creation", !record.Taken(snapshot))
	s.pending("export or copy", snapshot.GetTemporaryFor() != nil)
	job, target := snapshot.GetBackupJobId(), snapshot.GetBackupTargetId()
	s.ownedBy(catalog.KindBackupJob, job, record.JobActive(s.st.BackupJobs.Get(job)))
	s.ownedBy(catalog.KindBackupTarget, target, s.st.BackupTargets.Has(target))
}

func checkCheckpoint(s subject, c *catalogv1.Checkpoint) {
	s.pending("creation", record.BeingTaken(c))
	if c.GetState() != argonv1.CheckpointState_CHECKPOINT_STATE_READY {
		return
	}
	s.needs(catalog.KindVolume, c.GetMemoryVolumeId(), s.st.Volumes.Has(c.GetMemoryVolumeId()))
	awaited := len(slices.Collect(s.st.MachinesToResume(c.GetMeta().GetId()))) > 0
	s.ownedBy(catalog.KindMachine, c.GetMachineId(), awaited || s.st.Machines.Has(c.GetMachineId()))
}

func checkImage(s subject, i *catalogv1.Image) { s.pending("removal", i.GetRemoving()) }

func checkNetwork(s subject, n *catalogv1.Network) { s.validate(networks.CheckStoredNetwork(s.st, n)) }

func checkFirewallRule(s subject, r *catalogv1.FirewallRule) {
	s.validate(firewall.CheckInNetwork(s.st, r))
}

func checkFloatingIP(s subject, a *catalogv1.FloatingIP) {
	s.pending("release", a.GetRemoving() || len(a.GetPendingReleases()) > 0)
}

func checkProject(s subject, p *catalogv1.Project) {
	if p.GetSpec().GetQuota() == nil {
		return
	}
	used := tenancy.UsageOf(s.st.In(record.ProjectKey(p.GetMeta().GetName())))
	if _, err := tenancy.CheckQuota(p.GetSpec().GetQuota(), tenancy.Usage{}, used); err != nil {
		s.add(Warning, Quota, "uses more than its quota") // An administrator may have lowered the quota.
	}
}

func checkBackupJob(s subject, j *argonv1.BackupJob) {
	s.pending(record.FormatEnum(j.GetType())+" job", record.JobActive(j))
}

func checkTask(s subject, t *argonv1.Task) {
	s.pending(path.Base(t.GetProcedure())+" task", t.GetState() == argonv1.TaskState_TASK_STATE_RUNNING)
}
