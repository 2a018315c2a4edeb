package resource

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
)

// This file keeps an operation of several steps on the objects with which it began. Between two steps,
// another caller can remove or rename an object and give its name to a different one
// (docs/decisions/0112).

// pin binds the name of an object to an ID.
type pin struct {
	Object
	project string
	// id is nil until the name has been resolved.
	id atomic.Pointer[string]
}

type pinsKey struct{}

func pinsFrom(ctx context.Context) []*pin {
	pins, _ := ctx.Value(pinsKey{}).([]*pin)
	return pins
}

func withoutPins(ctx context.Context) context.Context { return context.WithValue(ctx, pinsKey{}, nil) }

// Pin returns a context in which reading or updating the catalog fails with a conflict once the name in
// meta belongs to another object. If meta has no ID, the first object that is seen with the name is pinned.
// The object is cluster-wide or in the operation's project. Forwarded calls carry their pins.
func Pin(ctx context.Context, kind string, meta *argonv1.Meta) context.Context {
	p := &pin{Object: Object{kind, meta.GetName()}, project: ProjectFrom(ctx)}
	if id := meta.GetId(); id != "" {
		p.id.Store(&id)
	}
	return context.WithValue(ctx, pinsKey{}, append(slices.Clip(pinsFrom(ctx)), p))
}

// PinnedIDs returns the IDs of the pinned names that have been resolved.
func PinnedIDs(ctx context.Context) map[Object]string {
	ids := map[Object]string{}
	for _, p := range pinsFrom(ctx) {
		if id := p.id.Load(); id != nil {
			ids[p.Object] = *id
		}
	}
	return ids
}

// checkPins resolves the pinned names, and returns an error if one of them has passed to another object.
func checkPins(ctx context.Context, st *catalog.State) error {
	for _, p := range pinsFrom(ctx) {
		id := p.resolve(ctx, st)
		if id == "" {
			continue
		}
		p.id.CompareAndSwap(nil, &id)
		if *p.id.Load() != id {
			return Errorf(ReasonConflict, "%s was replaced by another %s during the operation", p.Object, p.Kind)
		}
	}
	return nil
}

// resolve returns the ID of the object that has the pinned name, or "". Callers can read their pins, so a
// cluster-wide name is resolved only for a caller with a role in the whole cluster (A2).
func (p *pin) resolve(ctx context.Context, st *catalog.State) string {
	if p.Kind == KindSnapshot {
		return snapshotID(st, p.project, p.Name)
	}
	id := st.IDOfName(p.Kind, p.project, p.Name)
	if id != "" && !catalog.OwnedByProjects(p.Kind) && RightsOf(ctx, st).Cluster == authz.None {
		return ""
	}
	return id
}

// KindSnapshot is the kind of a pinned snapshot. The catalog stores snapshots in their volumes.
const KindSnapshot = "snapshot"

// SnapshotOf returns the kind and the name under which a snapshot of a volume or a machine is pinned.
func SnapshotOf(owner Object, name string) Object {
	return Object{KindSnapshot, owner.Kind + "/" + owner.Name + "/" + name}
}

// snapshotID resolves a name from SnapshotOf to VOLUME_ID/SNAPSHOT_ID, or to "". A machine's snapshot is
// identified by the first disk that has it.
func snapshotID(st *catalog.State, project, path string) string {
	kind, rest, _ := strings.Cut(path, "/")
	owner, name, _ := strings.Cut(rest, "/")
	volumeIDs := []string{st.IDOfName(catalog.KindVolume, project, owner)}
	if kind == catalog.KindMachine {
		volumeIDs = catalog.NamedIn(&st.Machines, project, owner).GetSpec().GetVolumeIds()
	}
	for _, id := range volumeIDs {
		for _, s := range st.Volumes.Get(id).GetSnapshots() {
			if s.GetName() == name {
				return fmt.Sprintf("%s/%d", id, s.GetId())
			}
		}
	}
	return ""
}

// CleanUp is like Update, for a transaction that undoes the earlier steps of an operation. It runs even
// if ctx is done or a pinned object was replaced, so plan must find its records by ID.
func (env *Env) CleanUp(ctx context.Context, plan func(*catalog.State, *catalog.Txn) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	return env.Update(withoutPins(ctx), plan)
}
