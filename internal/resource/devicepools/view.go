package devicepools

import (
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

func poolView(st *catalog.State, pool *argonv1.DevicePool) *argonv1.DevicePoolView {
	v := &argonv1.DevicePoolView{Pool: pool}
	for _, s := range resource.SortedRecords(&st.Servers) {
		for _, d := range s.GetInventory().GetDevices() {
			if !placement.InPool(pool, s, d) {
				continue
			}
			device := deviceView(st, s, d)
			v.Devices, v.Total = append(v.Devices, device), v.GetTotal()+1
			if d.GetProblem() == "" && device.GetMachine() == "" && placement.CanRunWorkloads(st, s.GetMeta().GetId()) {
				v.Free++
			}
		}
	}
	return v
}

// memberView is like poolView, but reveals nothing about servers or other projects.
func memberView(st *catalog.State, pool *argonv1.DevicePool) *argonv1.DevicePoolView {
	v := poolView(st, proto.CloneOf(pool))
	v.Devices, v.Pool.Spec.Locations, v.Pool.Spec.Projects, v.Pool.Meta.LastChange = nil, nil, nil, nil
	return v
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
