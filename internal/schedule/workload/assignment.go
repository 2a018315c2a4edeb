package workload

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file implements the state transitions of an assignment, the record of which server runs a
// workload.

// Assign assigns a workload to a server under a new epoch. Anything started under an earlier
// assignment must no longer be running. Assign clears a pending restart request. It keeps a pending
// move request, which is cleared only when the workload has started on the new server.
func Assign(a *catalogv1.Assignment, serverID string) {
	if record.Restarting(a) {
		a.Move = nil
	}
	a.ServerId, a.Epoch, a.Unfenced, a.Standby = serverID, record.NextEpoch(a), false, nil
}

// Unassign removes a stopped workload from its server.
func Unassign(a *catalogv1.Assignment) {
	if a.GetServerId() != "" {
		a.LastServerId = a.GetServerId()
	}
	a.ServerId, a.Move, a.Unfenced, a.Devices = "", nil, false, nil
	a.Standby, a.Unprotected = nil, nil
}

// RequestMove requests that a workload stop on its server and start on another.
func RequestMove(a *catalogv1.Assignment, now time.Time) {
	a.Move = &catalogv1.Move{FromServerId: a.GetServerId(), Epoch: a.GetEpoch(), Since: timestamppb.New(now)}
}

// RequestRestart requests that a workload stop and then start again on any server.
func RequestRestart(a *catalogv1.Assignment, now time.Time) {
	RequestMove(a, now)
	a.Move.Restart = true
}

// DefaultMigrationTimeout is the default time after which a migration is aborted.
const DefaultMigrationTimeout = 10 * time.Minute

// RequestMigration requests the live migration of a workload to a server. id must be a new, unique
// ID.
func RequestMigration(a *catalogv1.Assignment, id, toServerID string, now time.Time, limit time.Duration) {
	a.LastEpoch = record.NextEpoch(a)
	a.Migration = &argonv1.Migration{
		Id: id, ToServerId: toServerID, Epoch: a.GetLastEpoch(),
		Phase: argonv1.MigrationPhase_MIGRATION_PHASE_PREPARING,
		Since: timestamppb.New(now), Deadline: timestamppb.New(now.Add(limit)),
	}
}

// EndMigration aborts the pending migration, if any, and records the reason. The workload stays on
// its source server, and the destination server is expected to discard its copy of the workload.
// The second argument is the source server's record, or nil if that record no longer exists.
func EndMigration(a *catalogv1.Assignment, from *argonv1.Server, now time.Time, why string) {
	order := a.GetMigration()
	if order == nil {
		return
	}
	a.Migration, a.LastMigration = nil, &argonv1.MigrationReport{
		Id: order.GetId(), FromServerId: a.GetServerId(), ToServerId: order.GetToServerId(),
		Since: order.GetSince(), Ended: timestamppb.New(now), Failure: why, Progress: order.GetProgress(), Cancelled: order.GetCancel(),
		DrainSince: from.GetDrain().GetSince(),
	}
}

// FailedDrainMigration returns the failure report if an attempt to migrate the workload off the
// drained server failed during the current drain. Otherwise it returns nil.
func FailedDrainMigration(drained *argonv1.Server, a *catalogv1.Assignment) *argonv1.MigrationReport {
	last := a.GetLastMigration()
	if last.GetFailure() == "" || last.GetFromServerId() != drained.GetMeta().GetId() ||
		!proto.Equal(last.GetDrainSince(), drained.GetDrain().GetSince()) {
		return nil
	}
	return last
}

// DrainMigrationCanceled reports whether an operator canceled the workload's migration off the
// drained server. In that case the workload should stay on that server.
func DrainMigrationCanceled(drained *argonv1.Server, a *catalogv1.Assignment) bool {
	return FailedDrainMigration(drained, a).GetCancelled()
}
