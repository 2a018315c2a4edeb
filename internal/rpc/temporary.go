package rpc

import (
	"context"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file manages records that a call needs only while it runs. The handler removes them.
// They name the daemon run that made them, so that the controller removes them after a crash.

// daemonRun identifies this daemon in temporary records. It waits until the server's lease names
// this run: before that, the controller would take the records for abandoned.
func (p *Parts) daemonRun(ctx context.Context) (*argonv1.DaemonRun, error) {
	bounded, cancel := context.WithTimeout(ctx, catalogTimeout)
	defer cancel()
	st, err := p.await(bounded, func(st *catalog.State) bool { return st.Leases.Get(p.ServerID).GetRunId() == p.RunID })
	if err != nil && st != nil && ctx.Err() == nil {
		err = failure(reasonUnavailable, "%s does not hold its lease yet: try again", resource{"server", serverName(st, p.ServerID)})
	}
	return &argonv1.DaemonRun{ServerId: p.ServerID, RunId: p.RunID}, err
}

// temporarySnapshot takes a snapshot of a volume, or of all volumes of a machine, whose name begins
// with purpose. The caller must call remove unless there is an error.
func (a *API) temporarySnapshot(ctx context.Context, p *Parts, volume, machine, purpose string) (name string, remove func(), err error) {
	run, err := p.daemonRun(ctx)
	if err != nil {
		return "", nil, err
	}
	name = purpose + "-" + strings.ToLower(catalog.NewID())
	set, err := a.takeSnapshots(ctx, p, &argonv1.CreateSnapshotRequest{Volume: volume, Machine: machine, Name: name}, run)
	remove = func() {
		if err := p.removeTemporarySnapshots(ctx, set.ids); err != nil {
			p.Log.Warn("could not remove a temporary snapshot; it stays until this daemon restarts", "snapshot", name, "err", err)
		}
	}
	if err != nil {
		remove()
		return "", nil, err
	}
	return name, remove, nil
}

// removeTemporarySnapshots removes the snapshots that are still temporary, even if ctx has ended.
// A snapshot with clones goes when they no longer need it.
func (p *Parts) removeTemporarySnapshots(ctx context.Context, ids map[string]uint32) error {
	if len(ids) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*catalogTimeout)
	defer cancel()
	return p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		d := drafts{}
		for volumeID, id := range ids {
			v := st.Volumes.Get(volumeID)
			if s := record.Snapshot(v, id); s.GetTemporaryFor() != nil {
				if _, err := planSnapshotRemoval(st, d, v, s.GetName(), true); err != nil {
					return err
				}
			}
		}
		d.put(txn)
		return nil
	})
}

// withSnapshotKept returns a copy of st in which a volume's snapshot is no longer temporary. A
// clone that is planned from that state writes the change with its parent.
func withSnapshotKept(st *catalog.State, v *argonv1.Volume, name string) *catalog.State {
	v = proto.CloneOf(v)
	s := snapshotOf(v, name)
	if s == nil {
		return st
	}
	s.TemporaryFor = nil
	st = st.Clone()
	st.Volumes.Put(v.GetMeta().GetId(), v)
	return st
}
