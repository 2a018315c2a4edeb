package rpc

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/devicepools"
)

// devicePoolHandler implements argonv1connect.DevicePoolServiceHandler.
type devicePoolHandler struct{ api *API }

func (a *API) devicePools() (devicepools.Service, error) {
	env, err := a.env()
	return devicepools.Service{Env: env}, err
}

func (h devicePoolHandler) CreateDevicePool(ctx context.Context, req *argonv1.CreateDevicePoolRequest) (*argonv1.CreateDevicePoolResponse, error) {
	return unary(ctx, req, h.api.devicePools, devicepools.Service.CreateDevicePool)
}

func (h devicePoolHandler) ListDevicePools(ctx context.Context, req *argonv1.ListDevicePoolsRequest) (*argonv1.ListDevicePoolsResponse, error) {
	return unary(ctx, req, h.api.devicePools, devicepools.Service.ListDevicePools)
}

func (h devicePoolHandler) GetDevicePool(ctx context.Context, req *argonv1.GetDevicePoolRequest) (*argonv1.GetDevicePoolResponse, error) {
	return unary(ctx, req, h.api.devicePools, devicepools.Service.GetDevicePool)
}

func (h devicePoolHandler) SetDevicePool(ctx context.Context, req *argonv1.SetDevicePoolRequest) (*argonv1.SetDevicePoolResponse, error) {
	return unary(ctx, req, h.api.devicePools, devicepools.Service.SetDevicePool)
}

func (h devicePoolHandler) RemoveDevicePool(ctx context.Context, req *argonv1.RemoveDevicePoolRequest) (*argonv1.RemoveDevicePoolResponse, error) {
	return unary(ctx, req, h.api.devicePools, devicepools.Service.RemoveDevicePool)
}

func (h devicePoolHandler) ListHostDevices(ctx context.Context, req *argonv1.ListHostDevicesRequest) (*argonv1.ListHostDevicesResponse, error) {
	return unary(ctx, req, h.api.devicePools, devicepools.Service.ListHostDevices)
}
