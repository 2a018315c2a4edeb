package rpc

import (
	"context"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file guards removals: deletion protection, and consent to losing data that the
// request does not name.

// lossesInMessage is how many losses an error message names. Its detail has all of them.
const lossesInMessage = 3

// checkUnprotected refuses to remove a record that has deletion protection.
func checkUnprotected(kind string, meta *argonv1.Meta) error {
	if !meta.GetDeletionProtection() {
		return nil
	}
	return failure(reasonProtected, "%s has deletion protection", resource{kind, meta.GetName()})
}

// setProtection changes a record's deletion protection, unless protect is nil.
func setProtection(meta *argonv1.Meta, protect *bool) {
	if protect != nil {
		meta.DeletionProtection = *protect
	}
}

// removalRequest is a request that can accept losses.
type removalRequest interface {
	GetAcceptLoss() bool
	GetAcceptedLosses() []string
}

// checkLosses refuses a removal that would destroy anything that the request does not accept.
func checkLosses(subject resource, req removalRequest, losses []string) error {
	unaccepted := func(loss string) bool { return !slices.Contains(req.GetAcceptedLosses(), loss) }
	if req.GetAcceptLoss() || !slices.ContainsFunc(losses, unaccepted) {
		return nil
	}
	losses = slices.Compact(slices.Sorted(slices.Values(losses)))
	named := losses
	if more := len(losses) - lossesInMessage; more > 0 {
		named = append(losses[:lossesInMessage:lossesInMessage], fmt.Sprintf("%d more", more))
	}
	return detailed(&argonv1.ErrorDetail{Reason: reasonWouldLoseData, Kind: subject.kind, Name: subject.name, Losses: losses},
		fmt.Errorf("removing %s would also destroy %s, and the request does not accept that loss", subject, english.WordSeries(named, "and")))
}

// volumeLosses lists the snapshots and checkpoints that are lost with a volume.
func volumeLosses(st *catalog.State, v *argonv1.Volume) (losses []string) {
	for _, s := range v.GetSnapshots() {
		if s.GetRemoving() || s.GetTemporaryFor() != nil {
			continue
		}
		if checkpoints := snapshotLosses(st, v, s); len(checkpoints) > 0 {
			losses = append(losses, checkpoints...)
			continue
		}
		losses = append(losses, "snapshot "+v.GetMeta().GetName()+"/"+s.GetName())
	}
	return losses
}

// snapshotLosses lists the checkpoints that cannot be resumed without a snapshot.
func snapshotLosses(st *catalog.State, v *argonv1.Volume, s *argonv1.Snapshot) []string {
	id := v.GetMeta().GetId()
	return checkpointLosses(slices.DeleteFunc(slices.Collect(st.CheckpointsWith(id)), func(c *argonv1.Checkpoint) bool {
		return c.GetSnapshots()[id] != s.GetId()
	}))
}

// machineLosses lists the checkpoints that are lost with a machine or with a program's container.
func machineLosses(st *catalog.State, m *argonv1.Machine) []string {
	return checkpointLosses(slices.Collect(st.CheckpointsOf(m.GetMeta().GetId())))
}

func checkpointLosses(checkpoints []*argonv1.Checkpoint) (losses []string) {
	for _, c := range checkpoints {
		switch {
		case c.GetState() == cpFailed || c.GetState() == cpRemoving:
		case record.ForSuspend(c):
			losses = append(losses, "the saved memory of the suspended machine")
		default:
			losses = append(losses, "checkpoint "+c.GetMeta().GetName())
		}
	}
	return losses
}

// appLosses lists what is lost with a program. Its volumes stay.
func (p *Parts) appLosses(ctx context.Context, st *catalog.State, g *argonv1.App) (losses []string) {
	for m := range st.CopiesOf(g.GetMeta().GetId()) {
		losses = append(losses, machineLosses(st, m)...)
	}
	ctx, cancel := context.WithTimeout(ctx, catalogTimeout)
	defer cancel()
	// A store that does not answer may have keys, and must not make the program irremovable.
	if has, err := p.HasKeys(ctx, g.GetMeta().GetId()); has || err != nil {
		losses = append(losses, "the keys and queues of program "+g.GetMeta().GetName())
	}
	return losses
}
