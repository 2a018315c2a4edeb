package images

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// PruneImages removes the automatically imported images that nothing uses, without waiting for the
// garbage collector.
func (s Service) PruneImages(ctx context.Context, req *argonv1.PruneImagesRequest) (*argonv1.PruneImagesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	res := &argonv1.PruneImagesResponse{}
	for i := range st.Images.InProject() {
		pruned := st.IsGarbage(i)
		if pruned && !req.GetDryRun() {
			if pruned, err = s.prune(ctx, i.GetMeta().GetId()); err != nil {
				return nil, fmt.Errorf("remove image %s: %w", i.GetMeta().GetName(), err)
			}
		}
		if pruned {
			res.Images = append(res.Images, View(st, i))
		}
	}
	return res, nil
}

// prune deletes an image, unless it has gained a user.
func (s Service) prune(ctx context.Context, id string) (deleted bool, err error) {
	err = s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		i := st.Images.Get(id)
		if deleted = st.IsGarbage(i); deleted {
			txn.Delete(proto.CloneOf(i))
		}
		return nil
	})
	return deleted, err
}
