package controller

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file removes the temporary snapshots and volumes that an API call leaves behind when its
// daemon exits, and those of backup jobs that have ended.

// abandoned reports whether the daemon process that created a temporary snapshot or volume has
// exited. It returns false if that daemon's server is only briefly unreachable.
func (p *Planner) abandoned(run *argonv1.DaemonRun) bool {
	if run == nil {
		return false
	}
	lease := p.st.Leases.Get(run.GetServerId())
	if lease != nil && lease.GetRunId() != run.GetRunId() || p.lostPastGrace(run.GetServerId()) {
		return true
	}
	p.wait() // poll, because a change to that server does not trigger a replan of this volume
	return false
}

// dropAbandoned removes a volume's temporary snapshots if the daemon that created them has exited.
// It also removes the volume itself if the daemon that was importing it has exited.
func (p *Planner) dropAbandoned(v *catalogv1.Volume) []*argonv1.Event {
	for _, s := range slices.Clone(v.GetSnapshots()) {
		if !s.GetRemoving() && v.GetRollbackTo() != s.GetId() && (p.abandoned(s.GetTemporaryFor()) || p.backupsDoneWith(s)) {
			dropSnapshot(v, s.GetId())
		}
	}
	if p.backupJobEnded(v.GetBackupJobId()) && !p.claimed(v) {
		v.Removing = true
	}
	if !p.abandoned(v.GetTemporaryFor()) {
		return nil
	}
	if p.claimed(v) {
		p.wait()
		return nil
	}
	v.Removing = true
	return []*argonv1.Event{record.VolumeEvent(v, argonv1.Severity_SEVERITY_WARNING, "import-abandoned",
		fmt.Sprintf("removing the incomplete volume: the daemon on server %s exited during the import",
			p.name(v.GetTemporaryFor().GetServerId())))}
}

// claimed reports whether an operator has used a half-imported volume or enabled its deletion
// protection. Such a volume is not removed automatically.
func (p *Planner) claimed(v *catalogv1.Volume) bool {
	for range p.st.MachinesOf(v.GetMeta().GetId()) {
		return true
	}
	return len(v.GetSnapshots()) > 0 || v.GetMeta().GetDeletionProtection()
}

// backupJobEnded reports whether the backup job that owns a record has ended. id may be empty.
func (p *Planner) backupJobEnded(id string) bool {
	if record.JobActive(p.st.BackupJobs.Get(id)) {
		p.wait() // poll, because a change to the job does not trigger a replan of this record
		return false
	}
	return id != ""
}

// backupsDoneWith reports whether a snapshot was taken for a backup and is no longer needed.
func (p *Planner) backupsDoneWith(s *argonv1.Snapshot) bool {
	return p.backupJobEnded(s.GetBackupJobId()) || s.GetBackupTargetId() != "" && !p.st.BackupTargets.Has(s.GetBackupTargetId())
}

// dropBackupLeftovers removes the snapshots that ended backup jobs have taken of a share in CephFS, and
// the share itself if its restore has failed. It reports whether it planned a change.
func (p *Planner) dropBackupLeftovers(app *catalogv1.App) bool {
	next := proto.CloneOf(app)
	for _, s := range next.GetSubvolume().GetSnapshots() {
		s.Removing = s.GetRemoving() || p.backupJobEnded(s.GetBackupJobId())
	}
	if p.backupJobEnded(app.GetSubvolume().GetBackupJobId()) {
		next.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
	}
	if proto.Equal(app, next) {
		return false
	}
	p.act(Action{Why: fmt.Sprintf("share %s: its backup job has ended", app.GetMeta().GetName()), Put: []proto.Message{next}})
	return true
}
