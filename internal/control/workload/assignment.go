package workload

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file has the changes of an assignment.

// Assign gives a workload to a server. Whatever ran by an earlier assignment must not run
// any more. A restart is carried out with it; a move ends when the workload has arrived.
func Assign(a *argonv1.Assignment, serverID string) {
	if record.Restarting(a) {
		a.Move = nil
	}
	a.ServerId, a.Epoch = serverID, record.NextEpoch(a)
}

// Unassign takes a workload that rests off its server.
func Unassign(a *argonv1.Assignment) {
	if a.GetServerId() != "" {
		a.LastServerId = a.GetServerId()
	}
	a.ServerId, a.Move = "", nil
}

// OrderMove orders a workload to stop where it is, and to start elsewhere.
func OrderMove(a *argonv1.Assignment, now time.Time) {
	a.Move = &argonv1.Move{FromServerId: a.GetServerId(), Epoch: a.GetEpoch(), Since: timestamppb.New(now)}
}

// OrderRestart orders a workload to stop where it is, and to start there or elsewhere.
func OrderRestart(a *argonv1.Assignment, now time.Time) {
	OrderMove(a, now)
	a.Move.Restart = true
}

// MigrationTime is after what time a migration is given up if nobody says
// otherwise.
const MigrationTime = 10 * time.Minute

// OrderMigration orders a workload to go to a server while it runs. The id is a new one.
func OrderMigration(a *argonv1.Assignment, id, toServerID string, now time.Time, limit time.Duration) {
	a.LastEpoch = record.NextEpoch(a)
	a.Migration = &argonv1.Migration{
		Id: id, ToServerId: toServerID, Epoch: a.GetLastEpoch(),
		Phase: argonv1.MigrationPhase_MIGRATION_PHASE_PREPARING,
		Since: timestamppb.New(now), Deadline: timestamppb.New(now.Add(limit)),
	}
}

// EndMigration takes the order to migrate back, if there is one, and notes why: the
// workload stays where it is, and nothing of it is wanted on the other server. from is the
// server that it is on; nil if that has no record any more.
func EndMigration(a *argonv1.Assignment, from *argonv1.Server, now time.Time, why string) {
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

// FailedToLeave is the migration off a drained server that came to nothing; nil if none did
// since it is drained.
func FailedToLeave(drained *argonv1.Server, a *argonv1.Assignment) *argonv1.MigrationReport {
	last := a.GetLastMigration()
	if last.GetFailure() == "" || last.GetFromServerId() != drained.GetMeta().GetId() || !proto.Equal(last.GetDrainSince(), drained.GetDrain().GetSince()) {
		return nil
	}
	return last
}

// ToldToStay reports whether somebody wants a workload to stay on a drained server.
func ToldToStay(drained *argonv1.Server, a *argonv1.Assignment) bool {
	return FailedToLeave(drained, a).GetCancelled()
}
