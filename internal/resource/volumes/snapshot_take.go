package volumes

import (
	"context"
	"errors"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

type snapshotSet struct {
	// ids are the snapshots' IDs by volume ID. They are set once the snapshots are requested,
	// even if taking them fails.
	ids map[string]uint32
	// state is a catalog state that contains the snapshots.
	state    *catalog.State
	warnings []string
}

// takeSnapshots snapshots one volume, or all volumes of a machine. It freezes the machine's file
// systems if possible. The last argument, if not nil, identifies a daemon process. The snapshots
// are then temporary and belong to that process.
//
// A snapshot is first recorded as crash-consistent. It is marked as quiesced only after
// takeSnapshots has confirmed that the freeze lasted until the snapshot was taken. The catalog
// therefore never overstates a snapshot's consistency, even if the call is interrupted.
func takeSnapshots(
	ctx context.Context, env *resource.Env, freezer *Freezer, req *argonv1.CreateSnapshotRequest, run *argonv1.DaemonRun,
) (set snapshotSet, err error) {
	take := func() (err error) {
		if set.ids, err = requestSnapshots(ctx, env, req, run); err == nil {
			set.state, err = AwaitSnapshots(ctx, env, set.ids, req.GetName())
		}
		return err
	}
	st, err := env.CurrentState(ctx)
	if err != nil {
		return set, err
	}
	m, ok := resource.ByName(&st.Machines, req.GetMachine())
	if !ok { // the request names a volume, or an unknown machine; take returns the error for the latter
		err = take()
		return set, err
	}
	freezeErr, err := freezer.WithFrozen(ctx, env, m, take)
	switch {
	case err != nil:
		return set, err
	case errors.Is(freezeErr, errFreezeEnded):
		set.warnings = append(set.warnings, fmt.Sprintf(
			"snapshot %s is only crash-consistent: the guest was thawed before the snapshot was taken (a freeze lasts at most %v)",
			req.GetName(), freezer.Limit))
		return set, nil
	case freezeErr != nil:
		env.Log.Debug("snapshot taken without a freeze", "machine", req.GetMachine(), "err", freezeErr)
		return set, nil
	}
	if st, err = markQuiesced(ctx, env, set.ids); err != nil {
		set.warnings = append(set.warnings,
			fmt.Sprintf("snapshot %s was quiesced, but may be listed as crash-consistent: %v", req.GetName(), err))
		return set, nil
	}
	set.state = st
	return set, nil
}

func markQuiesced(ctx context.Context, env *resource.Env, ids map[string]uint32) (*catalog.State, error) {
	return env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		d := Drafts{}
		for volumeID, id := range ids {
			if v := st.Volumes.Get(volumeID); record.Snapshot(v, id) != nil {
				record.Snapshot(d.of(v), id).Consistency = argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_QUIESCED
			}
		}
		d.Put(txn)
		return nil
	})
}
