package volumes

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
)

// WatchVolume streams a volume, as the API presents it, each time the volume changes.
func (s Service) WatchVolume(
	ctx context.Context, req *argonv1.WatchVolumeRequest, stream resource.Sender[argonv1.WatchVolumeResponse],
) error {
	return resource.Watch(ctx, s.Env, func(st *catalog.State) (*argonv1.VolumeView, error) {
		v, ok := resource.ByName(&st.Volumes, req.GetName())
		if !ok {
			return nil, resource.NotFound("volume", req.GetName())
		}
		return apiview.Volume(st, v), nil
	}, func(v *argonv1.VolumeView) error { return stream.Send(&argonv1.WatchVolumeResponse{Volume: v}) })
}
