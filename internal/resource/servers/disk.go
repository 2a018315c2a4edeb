package servers

import (
	"context"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/stores"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

func checkClass(class string) error {
	if class == "" {
		return nil
	}
	return resource.CheckName("class", class)
}

// SetDisk changes a disk's class or whether it is being evacuated.
func (s Service) SetDisk(ctx context.Context, req *argonv1.SetDiskRequest) (*argonv1.SetDiskResponse, error) {
	if stores.IsOSD(req.GetDisk()) {
		return s.setOSD(ctx, req)
	}
	view, err := s.changeServer(ctx, req, "", "", func(st *catalog.State, server *argonv1.Server) error {
		d := record.Disk(server, req.GetDisk())
		if d == nil {
			return resource.NotFound("disk", req.GetDisk())
		}
		if req.Class != nil {
			d.Class = req.GetClass()
		}
		if req.Leaving != nil {
			d.Leaving = req.GetLeaving()
		}
		if stuck := stranded(st, server, d); len(stuck) > 0 {
			return resource.Errorf(resource.ReasonWouldLoseData,
				"%s: disk %s holds %s, and no other disk has enough free space: add a disk first",
				subject(req.GetName()), req.GetDisk(), describe.Names("volume", stuck))
		}
		return checkClass(req.GetClass())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetDiskResponse{Server: view}, nil
}

func (s Service) setOSD(ctx context.Context, req *argonv1.SetDiskRequest) (*argonv1.SetDiskResponse, error) {
	if err := (stores.Service{Env: s.Env}).SetDisk(ctx, req); err != nil {
		return nil, err
	}
	res, err := s.GetServer(ctx, &argonv1.GetServerRequest{Name: req.GetName()})
	return &argonv1.SetDiskResponse{Server: res.GetServer()}, err
}

// stranded returns the volumes whose replicas would have to leave disk d but fit nowhere else. next
// is the record of the disk's server with the requested change applied.
func stranded(st *catalog.State, next *argonv1.Server, d *argonv1.Disk) []string {
	id, after := next.GetMeta().GetId(), st.Clone()
	after.Servers.Put(id, next)
	return resource.MapViews(after, placement.Stranded(after, id, record.DiskName(d)),
		func(_ *catalog.State, v *catalogv1.Volume) string { return record.QualifiedName(v) })
}
