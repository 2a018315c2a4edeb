package volumeops

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/apiview"
)

// WatchVolume streams a volume, as the API presents it, each time the volume changes.
func (s Volumes) WatchVolume(ctx context.Context, req *argonv1.WatchVolumeRequest, stream ops.Sender[argonv1.WatchVolumeResponse]) error {
	return ops.Watch(ctx, s.Parts, func(st *catalog.State) (*argonv1.VolumeView, error) {
		v, ok := ops.ByName(&st.Volumes, req.GetName())
		if !ok {
			return nil, ops.NotFound("volume", req.GetName())
		}
		return apiview.Volume(st, v), nil
	}, func(v *argonv1.VolumeView) error { return stream.Send(&argonv1.WatchVolumeResponse{Volume: v}) })
}
