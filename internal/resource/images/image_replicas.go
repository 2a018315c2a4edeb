package images

import (
	"context"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// SetImage records an image's replica count. The controller adds and removes the copies.
func (s Service) SetImage(ctx context.Context, req *argonv1.SetImageRequest) (*argonv1.SetImageResponse, error) {
	name, replicas := req.GetName(), req.GetReplicas()
	if replicas < 1 || replicas > resource.MaxReplicas {
		return nil, resource.Invalidf("image %s: invalid replica count %d (want 1-%d)", name, replicas, resource.MaxReplicas)
	}
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := resource.ByName(&st.Images, name)
		switch {
		case !ok:
			return resource.NotFound("image", name)
		case old.GetRemoving():
			return resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", resource.Object{Kind: "image", Name: name})
		}
		if err := resource.CheckRevision("image", old.GetMeta(), req); err != nil {
			return err
		}
		next := proto.CloneOf(old)
		next.DesiredReplicas = replicas
		markSurplusCopies(st, next)
		s.Env.SetChangedBy(ctx, st, next.GetMeta())
		txn.Put(next)
		return nil
	})
	if err != nil {
		return nil, err
	}
	i, ok := resource.ByName(&st.Images, name)
	if !ok {
		return nil, resource.NotFound("image", name)
	}
	return &argonv1.SetImageResponse{Image: i}, nil
}

// markSurplusCopies marks the copies beyond the image's replica count for removal, starting with
// those on servers that are down or drained. Copies that volumes read from are kept.
func markSurplusCopies(st *catalog.State, i *argonv1.Image) {
	surplus := -int(i.GetDesiredReplicas())
	for _, c := range i.GetCopies() {
		if !c.GetMoving() {
			surplus++
		}
	}
	for _, unusableOnly := range []bool{true, false} {
		for _, c := range i.GetCopies() {
			usable := c.GetReady() && placement.CanStoreData(st, c.GetServerId())
			if surplus <= 0 || c.GetMoving() || unusableOnly && usable || lineage.ImageInUse(st, i.GetMeta().GetId(), c.GetServerId()) {
				continue
			}
			c.Moving = true
			surplus--
		}
	}
}
