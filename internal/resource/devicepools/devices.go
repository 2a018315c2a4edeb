package devicepools

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Service implements the operations of DevicePoolService.
type Service struct{ Env *resource.Env }

// ListHostDevices returns the devices that the servers last reported.
func (s Service) ListHostDevices(
	ctx context.Context, req *argonv1.ListHostDevicesRequest,
) (*argonv1.ListHostDevicesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	only, err := resource.FilterID(&st.Servers, catalog.KindServer, req.GetServer())
	if err != nil {
		return nil, err
	}
	servers, next, err := resource.Page(ctx, req, resource.ByNames(&st.Servers, ""), func(s *argonv1.Server) bool {
		return only == "" || s.GetMeta().GetId() == only
	})
	if err != nil {
		return nil, err
	}
	res := &argonv1.ListHostDevicesResponse{NextPageToken: next}
	for _, server := range servers {
		for _, d := range server.GetInventory().GetDevices() {
			res.Devices = append(res.Devices, deviceView(st, server, d))
		}
	}
	return res, nil
}

func deviceView(st *catalog.State, s *argonv1.Server, d *argonv1.HostDevice) *argonv1.HostDeviceView {
	v := &argonv1.HostDeviceView{Device: d, Server: s.GetMeta().GetName()}
	for pool := range st.DevicePools.Values() {
		if placement.InPool(pool, s, d) {
			v.Pools = append(v.Pools, pool.GetMeta().GetName())
		}
	}
	for m := range st.MachinesOn(s.GetMeta().GetId()) {
		if placement.HoldsDevice(m, d) {
			v.Machine = record.QualifiedName(m)
		}
	}
	return v
}
