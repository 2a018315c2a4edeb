package volumes

import (
	"context"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file manages temporary catalog records, such as a snapshot that an API call needs only while
// the call runs. The call's handler normally removes them. Each such record identifies the daemon
// process that created it, so that the controller can remove the record if that process crashes.

// CurrentDaemonRun returns the identity of this daemon process, for use as the owner of temporary
// records such as temporary snapshots. It first waits until the server's lease contains the ID of
// this process. Before that, the controller would treat the process's records as abandoned.
func CurrentDaemonRun(ctx context.Context, env *resource.Env) (*argonv1.DaemonRun, error) {
	bounded, cancel := env.Store.WithTimeout(ctx)
	defer cancel()
	st, err := env.Await(bounded, func(st *catalog.State) bool { return st.Leases.Get(env.ServerID).GetRunId() == env.RunID })
	if err != nil && st != nil && ctx.Err() == nil {
		err = resource.Errorf(resource.ReasonUnavailable,
			"%s does not hold its lease yet, because it is still starting or reconnecting: try again",
			resource.Object{Kind: "server", Name: resource.ServerName(st, env.ServerID)})
	}
	return &argonv1.DaemonRun{ServerId: env.ServerID, RunId: env.RunID}, err
}

// TemporarySnapshot takes a snapshot of a volume, or of all volumes of a machine. The snapshot's
// name starts with purpose. Unless there is an error, the caller must call remove.
func TemporarySnapshot(
	ctx context.Context, env *resource.Env, freezer *Freezer, volume, machine, purpose string,
) (name string, remove func(), err error) {
	run, err := CurrentDaemonRun(ctx, env)
	if err != nil {
		return "", nil, err
	}
	name = purpose + "-" + strings.ToLower(catalog.NewID())
	set, err := takeSnapshots(ctx, env, freezer, &argonv1.CreateSnapshotRequest{Volume: volume, Machine: machine, Name: name}, run)
	remove = func() {
		if err := removeTemporarySnapshots(ctx, env, set.ids); err != nil {
			env.Log.Warn("could not remove a temporary snapshot; it stays until this daemon restarts", "snapshot", name, "err", err)
		}
	}
	if err != nil {
		remove()
		return "", nil, err
	}
	return name, remove, nil
}

// removeTemporarySnapshots removes the snapshots that are still temporary, even if ctx is done. A
// snapshot with clones is removed once the clones have been flattened.
func removeTemporarySnapshots(ctx context.Context, env *resource.Env, ids map[string]uint32) error {
	if len(ids) == 0 {
		return nil
	}
	return env.CleanUp(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		d := Drafts{}
		for volumeID, id := range ids {
			v := st.Volumes.Get(volumeID)
			if s := record.Snapshot(v, id); s.GetTemporaryFor() != nil {
				if _, err := planSnapshotRemoval(st, d, v, s.GetName(), true); err != nil {
					return err
				}
			}
		}
		d.Put(txn)
		return nil
	})
}

// WithSnapshotKept returns a copy of st in which the named snapshot of v is permanent instead of
// temporary. Creating a clone rewrites the parent volume's record. If a clone is planned from the
// returned state, committing the clone therefore also makes the snapshot permanent.
func WithSnapshotKept(st *catalog.State, v *catalogv1.Volume, name string) *catalog.State {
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
