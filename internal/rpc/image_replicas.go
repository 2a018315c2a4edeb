package rpc

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// SetImage records an image's replica count. The controller adds and removes the copies.
func (s imageService) SetImage(ctx context.Context, req *connect.Request[argonv1.SetImageRequest]) (*connect.Response[argonv1.SetImageResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	name, replicas := req.Msg.GetName(), req.Msg.GetReplicas()
	if replicas < 1 || replicas > maxReplicas {
		return nil, invalid("image %s: invalid replica count %d (want 1-%d)", name, replicas, maxReplicas)
	}
	st, err := p.changed(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := byName(&st.Images, name)
		switch {
		case !ok:
			return notFound("image", name)
		case old.GetRemoving():
			return failure(reasonBeingRemoved, "%s is being removed", resource{"image", name})
		}
		if err := unchanged("image", old.GetMeta(), req.Msg); err != nil {
			return err
		}
		next := proto.CloneOf(old)
		next.DesiredReplicas = replicas
		markSurplusCopies(st, next)
		p.sign(ctx, st, next.GetMeta())
		txn.Put(next)
		return nil
	})
	if err != nil {
		return nil, err
	}
	i, ok := byName(&st.Images, name)
	if !ok {
		return nil, notFound("image", name)
	}
	return answer(&argonv1.SetImageResponse{Image: i}, nil)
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
			usable := c.GetReady() && placement.Keeps(st, c.GetServerId())
			if surplus <= 0 || c.GetMoving() || unusableOnly && usable || placement.ImageRead(st, i.GetMeta().GetId(), c.GetServerId()) {
				continue
			}
			c.Moving = true
			surplus--
		}
	}
}
