// Package devicepools implements the operations on device pools. Package placement allocates their
// devices to machines.
package devicepools

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Service implements the operations of the DevicePoolService.
type Service struct{ Env *resource.Env }

// CreateDevicePool adds a pool. Its devices stay with the host until a machine needs them.
func (s Service) CreateDevicePool(ctx context.Context, req *argonv1.CreateDevicePoolRequest) (*argonv1.CreateDevicePoolResponse, error) {
	if err := resource.CheckName(catalog.KindDevicePool, req.GetName()); err != nil {
		return nil, err
	}
	var pool *argonv1.DevicePool
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if placement.DevicePool(st, req.GetName()) != nil {
			return resource.AlreadyExists(catalog.KindDevicePool, req.GetName())
		}
		pool = &argonv1.DevicePool{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: req.GetName()}, Spec: proto.CloneOf(req.GetSpec())}
		txn.Create(pool)
		return check(st, txn, nil, pool)
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateDevicePoolResponse{Pool: poolView(st, pool)}, nil
}

// ListDevicePools returns the pools that the caller may see, in name order.
func (s Service) ListDevicePools(ctx context.Context, req *argonv1.ListDevicePoolsRequest) (*argonv1.ListDevicePoolsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	seesAll, project := resource.RightsOf(ctx, st).Cluster >= authz.Viewer, cmp.Or(st.Project(), record.DefaultProject)
	list, next, err := resource.Page(req, resource.ByNames(&st.DevicePools, req.GetNamePrefix()), func(p *argonv1.DevicePool) bool {
		return seesAll || slices.Contains(p.GetSpec().GetProjects(), project)
	})
	if err != nil {
		return nil, err
	}
	view := memberView
	if seesAll {
		view = poolView
	}
	return &argonv1.ListDevicePoolsResponse{Pools: resource.MapViews(st, list, view), NextPageToken: next}, nil
}

// GetDevicePool returns a pool with its devices.
func (s Service) GetDevicePool(ctx context.Context, req *argonv1.GetDevicePoolRequest) (*argonv1.GetDevicePoolResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	pool, err := find(st, resource.AnyRevision(req.GetName()))
	if err != nil {
		return nil, err
	}
	return &argonv1.GetDevicePoolResponse{Pool: poolView(st, pool)}, nil
}

// SetDevicePool changes a pool. Running machines keep their devices.
func (s Service) SetDevicePool(ctx context.Context, req *argonv1.SetDevicePoolRequest) (*argonv1.SetDevicePoolResponse, error) {
	paths := req.GetUpdateMask().GetPaths()
	if req.GetUpdateMask() == nil {
		paths = resource.PopulatedPaths(req.GetSpec().ProtoReflect(), "")
	}
	var pool *argonv1.DevicePool
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, err := find(st, req)
		if err != nil {
			return err
		}
		pool = proto.CloneOf(old)
		for _, path := range paths {
			if err := resource.SetField(pool.GetSpec().ProtoReflect(), req.GetSpec().ProtoReflect(), path); err != nil {
				return resource.Invalidf("update device pool %s: %w", req.GetName(), err)
			}
		}
		s.Env.SetChangedBy(ctx, st, pool.GetMeta())
		txn.Put(pool)
		return check(st, txn, old, pool)
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetDevicePoolResponse{Pool: poolView(st, pool)}, nil
}

// RemoveDevicePool deletes a pool that no machine refers to.
func (s Service) RemoveDevicePool(ctx context.Context, req *argonv1.RemoveDevicePoolRequest) (*argonv1.RemoveDevicePoolResponse, error) {
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		pool, err := find(st, req)
		if err != nil {
			return err
		}
		for m := range st.Machines.Values() {
			if slices.Contains(m.GetSpec().GetDevicePools(), req.GetName()) {
				return resource.Errorf(resource.ReasonInUse, "%s is used by machine %s", resource.Object{Kind: catalog.KindDevicePool, Name: req.GetName()}, record.QualifiedName(m))
			}
		}
		txn.Delete(pool)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveDevicePoolResponse{}, nil
}

// ListHostDevices returns the devices that the servers last reported.
func (s Service) ListHostDevices(ctx context.Context, req *argonv1.ListHostDevicesRequest) (*argonv1.ListHostDevicesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	only, err := resource.ServerID(st, req.GetServer())
	if err != nil {
		return nil, err
	}
	servers, next, err := resource.Page(req, resource.ByNames(&st.Servers, ""), func(s *argonv1.Server) bool { return only == "" || s.GetMeta().GetId() == only })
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

func find(st *catalog.State, req resource.RecordRequest) (*argonv1.DevicePool, error) {
	pool := placement.DevicePool(st, req.GetName())
	if pool == nil {
		return nil, resource.NotFound(catalog.KindDevicePool, req.GetName())
	}
	return pool, resource.CheckRevision(catalog.KindDevicePool, pool.GetMeta(), req)
}
