// Package shareops implements the operations of ShareService.
//
// A share is stored as a singleton app with one volume (docs/decisions/0087). This package
// translates between the two and validates shares. The lifecycle of the app belongs in appops, and
// the validation of a workload's mounts in machineops.
package shareops

import (
	"cmp"
	"context"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/appops"
	"github.com/argon-cluster/argon/internal/control/ops/volumeops"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
	"github.com/argon-cluster/argon/internal/control/workload/shares"
)

const kind = "share"

// Shares implements the operations on shares. It is safe for concurrent use.
type Shares struct {
	Parts *ops.Parts
}

// CreateShare creates a share. It returns once the share is recorded.
func (s Shares) CreateShare(ctx context.Context, req *argonv1.CreateShareRequest) (*argonv1.CreateShareResponse, error) {
	name := req.GetName()
	if err := checkName(name); err != nil {
		return nil, err
	}
	view, err := s.write(ctx, name, func(st *catalog.State, txn *catalog.Txn) error {
		if shares.Named(st, name) != nil {
			return ops.AlreadyExists(kind, name)
		}
		source := shares.Named(st, req.GetSnapshotShare()).GetSpec().GetTemplate()
		spec := merge(&argonv1.ShareSpec{MemoryBytes: defaultMemory, NetworkId: shares.NetworkID(source), Export: &argonv1.ShareExport{}}, req.GetSpec())
		if err := checkSpec(name, spec); err != nil {
			return err
		}
		v, err := s.planVolume(st, txn, req)
		if err != nil {
			return err
		}
		spec.SizeBytes, spec.Replicas = max(spec.GetSizeBytes(), v.GetSizeBytes()), v.GetDesiredReplicas()
		return appops.PlanCreate(st, txn, &argonv1.CreateAppRequest{
			Name: name, Spec: appSpec(name, spec), Labels: req.GetLabels(), DeletionProtection: req.GetDeletionProtection(),
		})
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateShareResponse{Share: view}, nil
}

// planVolume plans the creation of a new share's volume. If a volume with that name exists, such as
// an imported backup, the share uses it.
func (s Shares) planVolume(st *catalog.State, txn *catalog.Txn, req *argonv1.CreateShareRequest) (*argonv1.Volume, error) {
	want := volumeops.CreateOptions{Name: shares.VolumeName(req.GetName()), Size: req.GetSpec().GetSizeBytes(), Replicas: req.GetSpec().GetReplicas()}
	source, existing := req.GetSnapshotShare(), catalog.Named(&st.Volumes, want.Name)
	switch {
	case (source == "") != (req.GetSnapshot() == ""):
		return nil, ops.Invalidf("share %s: a clone needs both a source share and a snapshot", req.GetName())
	case source != "" && shares.Named(st, source) == nil:
		return nil, ops.NotFound(kind, source)
	case source != "":
		want.Parent, want.Snapshot = shares.VolumeName(source), req.GetSnapshot()
	case existing == nil || existing.GetRemoving():
		want.Size = cmp.Or(want.Size, apps.NewVolumeBytes)
	case want.Replicas != 0 && want.Replicas != existing.GetDesiredReplicas(), want.Size != 0 && want.Size < existing.GetSizeBytes():
		return nil, ops.Errorf(ops.ReasonUnsuitable, "share %s: its volume %s already exists with another size or replica count: omit both", req.GetName(), want.Name)
	default:
		return existing, volumeops.CheckUnused(st, existing, "cannot create a share on")
	}
	return volumeops.PlanCreate(s.Parts, st, txn, want)
}

// SetShare updates a share. It returns once the change is recorded.
func (s Shares) SetShare(ctx context.Context, req *argonv1.SetShareRequest) (*argonv1.SetShareResponse, error) {
	name := req.GetName()
	view, err := s.write(ctx, name, func(st *catalog.State, txn *catalog.Txn) error {
		old := shares.Named(st, name)
		switch {
		case old == nil:
			return ops.NotFound(kind, name)
		case old.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
			return ops.Errorf(ops.ReasonBeingRemoved, "share %s is being removed", name)
		}
		current := specOf(st, old)
		spec := merge(current, req.GetSpec())
		if err := cmp.Or(ops.CheckRevision(kind, old.GetMeta(), req), checkSpec(name, spec), checkChange(st, name, current, spec)); err != nil {
			return err
		}
		g := proto.CloneOf(old)
		err := appops.Apps{Parts: s.Parts}.PlanUpdate(st, g, &argonv1.SetAppRequest{
			Spec: appSpec(name, spec), Labels: req.GetLabels(), RemoveLabels: req.GetRemoveLabels(), DeletionProtection: req.DeletionProtection,
		})
		if err != nil {
			return err
		}
		before := proto.CloneOf(old)
		before.Spec = appSpec(name, current) // the volume may have been changed directly
		s.Parts.SetChangedBy(ctx, st, g.GetMeta())
		txn.Put(g)
		return volumeops.SetAppReplicas(st, txn, before, g)
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetShareResponse{Share: view}, nil
}

// write commits a transaction and then returns the named share.
func (s Shares) write(ctx context.Context, name string, plan func(*catalog.State, *catalog.Txn) error) (*argonv1.ShareView, error) {
	st, err := s.Parts.UpdateAndRead(ctx, plan)
	if err != nil {
		return nil, err
	}
	return viewNamed(st, name)
}

// ListShares lists shares by name.
func (s Shares) ListShares(ctx context.Context, req *argonv1.ListSharesRequest) (*argonv1.ListSharesResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := ops.Page(req, ops.ByNames(&st.Apps, req.GetNamePrefix()), record.IsShare)
	if err != nil {
		return nil, err
	}
	return &argonv1.ListSharesResponse{Shares: ops.MapViews(st, list, view), NextPageToken: next}, nil
}

// GetShare returns a share.
func (s Shares) GetShare(ctx context.Context, req *argonv1.GetShareRequest) (*argonv1.GetShareResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	view, err := viewNamed(st, req.GetName())
	if err != nil {
		return nil, err
	}
	return &argonv1.GetShareResponse{Share: view}, nil
}

// RemoveShare removes a share's file server and then its volume, and returns once both are gone. If
// it is interrupted between the two, the volume remains as an ordinary volume.
func (s Shares) RemoveShare(ctx context.Context, req *argonv1.RemoveShareRequest) (*argonv1.RemoveShareResponse, error) {
	name := req.GetName()
	if _, err := s.GetShare(ctx, &argonv1.GetShareRequest{Name: name}); err != nil {
		return nil, err
	}
	removal := &argonv1.RemoveAppRequest{Name: name, Revision: req.GetRevision(), Force: true, AcceptLoss: true}
	_, err := appops.Apps{Parts: s.Parts}.Remove(ctx, removal, func(st *catalog.State, g *argonv1.App) error { return s.checkRemovable(st, g, req) })
	if err != nil {
		return nil, err
	}
	_, err = volumeops.Volumes{Parts: s.Parts}.RemoveVolume(ctx, &argonv1.RemoveVolumeRequest{Name: shares.VolumeName(name), AcceptLoss: true})
	if err != nil && ops.Classify(ctx, err) != ops.ReasonNotFound {
		return nil, err
	}
	return &argonv1.RemoveShareResponse{}, nil
}

// checkRemovable returns an error unless both a share and its volume can be removed.
func (s Shares) checkRemovable(st *catalog.State, g *argonv1.App, req *argonv1.RemoveShareRequest) error {
	is := ops.Resource{Kind: kind, Name: req.GetName()}
	if !record.IsShare(g) {
		return ops.NotFound(kind, is.Name)
	}
	if users := shares.Users(st, is.Name); len(users) > 0 {
		return ops.Errorf(ops.ReasonInUse, "%s is in use by %s: update each app without the share, and deny each machine access, first", is, strings.Join(users, ", "))
	}
	if err := ops.CheckUnprotected(kind, g.GetMeta()); err != nil {
		return err
	}
	v := catalog.Named(&st.Volumes, shares.VolumeName(is.Name))
	if v == nil {
		return nil
	}
	if err := volumeops.PlanRemove(s.Parts, st, new(catalog.Txn), v); err != nil { // only a check; the transaction is discarded
		return err
	}
	return ops.CheckLosses(is, req, append(volumeops.VolumeLosses(st, v), "the files in "+is.String()))
}
