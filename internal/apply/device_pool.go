package apply

import (
	"context"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func (p *State) readDevicePools(ctx context.Context, c Service) error {
	st, err := c.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	for pool := range st.DevicePools.Values() {
		p.add(catalog.KindDevicePool, pool.GetMeta(), &argonv1.CreateDevicePoolRequest{Name: pool.GetMeta().GetName(), Spec: proto.CloneOf(pool.GetSpec())})
	}
	return nil
}

func writeDevicePool(ctx context.Context, c Service, s Step, _ *argonv1.ApplyResponse) (err error) {
	as := s.desired.(*argonv1.CreateDevicePoolRequest)
	if len(s.changes) == 0 {
		_, err = mutate(ctx, c, c.DevicePools.CreateDevicePool, as)
		return err
	}
	_, err = mutate(ctx, c, c.DevicePools.SetDevicePool, &argonv1.SetDevicePoolRequest{Name: s.Name, Spec: as.GetSpec(), UpdateMask: s.mask(), Revision: s.revision})
	return err
}
