// Package deviceops implements the operations on device pools. Package placement allocates their
// devices to machines.
package deviceops

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/authz"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// Pools implements the operations of the DevicePoolService.
type Pools struct{ Parts *ops.Parts }

// CreateDevicePool adds a pool. Its devices stay with the host until a machine needs them.
func (s Pools) CreateDevicePool(ctx context.Context, req *argonv1.CreateDevicePoolRequest) (*argonv1.CreateDevicePoolResponse, error) {
	if err := ops.CheckName(catalog.KindDevicePool, req.GetName()); err != nil {
		return nil, err
	}
	var pool *argonv1.DevicePool
	st, err := s.Parts.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if placement.DevicePool(st, req.GetName()) != nil {
			return ops.AlreadyExists(catalog.KindDevicePool, req.GetName())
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
func (s Pools) ListDevicePools(ctx context.Context, req *argonv1.ListDevicePoolsRequest) (*argonv1.ListDevicePoolsResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	seesAll, project := ops.RightsOf(ctx, st).Cluster >= authz.Viewer, cmp.Or(st.Project(), record.DefaultProject)
	list, next, err := ops.Page(req, ops.ByNames(&st.DevicePools, req.GetNamePrefix()), func(p *argonv1.DevicePool) bool {
		return seesAll || slices.Contains(p.GetSpec().GetProjects(), project)
	})
	if err != nil {
		return nil, err
	}
	view := memberView
	if seesAll {
		view = poolView
	}
	return &argonv1.ListDevicePoolsResponse{Pools: ops.MapViews(st, list, view), NextPageToken: next}, nil
}

// GetDevicePool returns a pool with its devices.
func (s Pools) GetDevicePool(ctx context.Context, req *argonv1.GetDevicePoolRequest) (*argonv1.GetDevicePoolResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	pool, err := find(st, ops.AnyRevision(req.GetName()))
	if err != nil {
		return nil, err
	}
	return &argonv1.GetDevicePoolResponse{Pool: poolView(st, pool)}, nil
}

// SetDevicePool changes a pool. Running machines keep their devices.
func (s Pools) SetDevicePool(ctx context.Context, req *argonv1.SetDevicePoolRequest) (*argonv1.SetDevicePoolResponse, error) {
	paths := req.GetUpdateMask().GetPaths()
	if req.GetUpdateMask() == nil {
		paths = ops.PopulatedPaths(req.GetSpec().ProtoReflect(), "")
	}
	var pool *argonv1.DevicePool
	st, err := s.Parts.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, err := find(st, req)
		if err != nil {
			return err
		}
		pool = proto.CloneOf(old)
		for _, path := range paths {
			if err := ops.SetField(pool.GetSpec().ProtoReflect(), req.GetSpec().ProtoReflect(), path); err != nil {
				return ops.Invalidf("update device pool %s: %w", req.GetName(), err)
			}
		}
		s.Parts.SetChangedBy(ctx, st, pool.GetMeta())
		txn.Put(pool)
		return check(st, txn, old, pool)
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetDevicePoolResponse{Pool: poolView(st, pool)}, nil
}

// RemoveDevicePool deletes a pool that no machine refers to.
func (s Pools) RemoveDevicePool(ctx context.Context, req *argonv1.RemoveDevicePoolRequest) (*argonv1.RemoveDevicePoolResponse, error) {
	err := s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		pool, err := find(st, req)
		if err != nil {
			return err
		}
		for m := range st.Machines.Values() {
			if slices.Contains(m.GetSpec().GetDevicePools(), req.GetName()) {
				return ops.Errorf(ops.ReasonInUse, "%s is used by machine %s", ops.Resource{Kind: catalog.KindDevicePool, Name: req.GetName()}, record.QualifiedName(m))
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
func (s Pools) ListHostDevices(ctx context.Context, req *argonv1.ListHostDevicesRequest) (*argonv1.ListHostDevicesResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	only, err := ops.ServerID(st, req.GetServer())
	if err != nil {
		return nil, err
	}
	servers, next, err := ops.Page(req, ops.ByNames(&st.Servers, ""), func(s *argonv1.Server) bool { return only == "" || s.GetMeta().GetId() == only })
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

func find(st *catalog.State, req ops.RecordRequest) (*argonv1.DevicePool, error) {
	pool := placement.DevicePool(st, req.GetName())
	if pool == nil {
		return nil, ops.NotFound(catalog.KindDevicePool, req.GetName())
	}
	return pool, ops.CheckRevision(catalog.KindDevicePool, pool.GetMeta(), req)
}
