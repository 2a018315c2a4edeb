package driver

import (
	"fmt"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file contains the changes to the record of a volume that moves between stores. The controller
// provides a blank target. The primary copies the data, and then completes or restarts the move.

// planMove requests the target of a volume's move, unless an attempt is already using one.
func (p Pass) planMove(v *catalogv1.Volume) {
	switch m := v.GetMove(); {
	case m == nil || m.GetAttempt() != 0:
	case m.GetStore() == MirrorName:
		p.planTargetReplicas(v)
	case record.RBDImageIn(v, m.GetStore()) == nil:
		addImage(v, m.GetStore(), p.Now)
	}
}

func (p Pass) planTargetReplicas(v *catalogv1.Volume) {
	var stay []string
	for _, r := range v.GetReplicas() {
		if !p.working(r) || r.GetState() == outOfSync {
			p.setReplica(r, removing, "unavailable before the move started")
		}
		if !record.BeingRemoved(r) {
			stay = append(stay, r.GetServerId())
		}
	}
	missing := int(v.GetDesiredReplicas()) - len(stay)
	if missing <= 0 {
		return
	}
	found := p.ChooseServers(v, missing, stay)
	for _, id := range found {
		AddReplica(v, id, p.Now)
	}
	if len(found) < missing {
		v.Move.Problem = fmt.Sprintf("only %d of %d replicas have a server with free space", len(stay)+len(found), v.GetDesiredReplicas())
		p.Wait()
	}
}

// MoveReady reports whether a volume is moving, and the target exists with its full redundancy.
func MoveReady(v *catalogv1.Volume) bool {
	if target := v.GetMove().GetStore(); target != MirrorName {
		return record.RBDReady(record.RBDImageIn(v, target))
	}
	return len(record.InSyncSet(v)) >= max(1, int(v.GetDesiredReplicas()))
}

// RestartMove discards the target of a failed attempt.
func RestartMove(v *catalogv1.Volume, problem string, now time.Time) {
	discardData(v, v.GetMove().GetStore(), "the move was interrupted", now)
	v.Move.Attempt, v.Move.Problem = 0, fieldlimit.Truncate(problem)
}

// CancelMove ends a volume's move and discards the target.
func CancelMove(v *catalogv1.Volume, now time.Time) {
	discardData(v, v.GetMove().GetStore(), "the move was canceled", now)
	v.Move, v.DesiredReplicas = nil, ReplicasOf(v)
}

// AssumeMoved completes a move to Ceph that finished after the record was saved. Any server may have used the image since.
func AssumeMoved(v *catalogv1.Volume, now time.Time) {
	target := record.RBDImageIn(v, v.GetMove().GetStore())
	target.State, target.Client = argonv1.RbdImageState_RBD_IMAGE_STATE_READY, UnknownClient
	CompleteMove(v, now)
}

// CompleteMove makes the target the volume's store and discards the source. The target is a full copy,
// so the volume no longer has a base.
func CompleteMove(v *catalogv1.Volume, now time.Time) {
	discardData(v, StoreName(v), "the volume has moved to another store", now)
	v.Store, v.StoreName = Engine(v.GetMove().GetStore())
	v.Move, v.Base, v.Scrub, v.DamagedRanges, v.DesiredReplicas = nil, nil, nil, nil, ReplicasOf(v)
}

// discardData requests the deletion of a volume's data in the named store.
func discardData(v *catalogv1.Volume, store, reason string, now time.Time) {
	if store == MirrorName {
		for _, r := range v.GetReplicas() {
			Pass{Now: now}.setReplica(r, removing, reason)
		}
	} else if i := record.RBDImageIn(v, store); i != nil {
		discardImage(i)
	}
}

func discardImage(i *argonv1.RbdImage) {
	if i.GetState() != record.RBDRemoving {
		i.State, i.Problem = record.RBDRemoving, ""
	}
}
