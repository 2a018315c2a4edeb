package rpc

import (
	"context"
	"fmt"
	"math"
	"slices"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// This file: the disks of servers.

func checkClass(class string) error {
	if class == "" {
		return nil
	}
	return checkName("class", class)
}

// SetDisk implements the service.
func (s serverService) SetDisk(ctx context.Context, req *connect.Request[argonv1.SetDiskRequest]) (*connect.Response[argonv1.SetDiskResponse], error) {
	m := req.Msg
	view, err := s.changeServer(ctx, m, "", "", func(st *catalog.State, server *argonv1.Server) error {
		d := record.Disk(server, m.GetDisk())
		if d == nil {
			return notFound("disk", m.GetDisk())
		}
		if m.Class != nil {
			d.Class = m.GetClass()
		}
		if m.Leaving != nil {
			d.Leaving = m.GetLeaving()
		}
		if stuck := stranded(st, server, d); len(stuck) > 0 {
			return failure(reasonWouldLoseData, "%s: disk %s holds %s, for which no other has room: add a disk first", resource{"server", m.GetName()}, m.GetDisk(), some("volume", stuck))
		}
		return checkClass(m.GetClass())
	})
	return answer(&argonv1.SetDiskResponse{Server: view}, err)
}

// stranded are the volumes whose replicas would have to leave a disk, and have nowhere to go. next is its server as
// it would be.
func stranded(st *catalog.State, next *argonv1.Server, d *argonv1.Disk) []string {
	id, after := next.GetMeta().GetId(), st.Clone()
	after.Servers.Put(id, next)
	return namesOf(placement.Stranded(after, id, record.DiskName(d)))
}

// diskViews are a server's disks, with what their failure would leave.
func diskViews(st *catalog.State, s *argonv1.Server) (views []*argonv1.DiskView) {
	id, byName := s.GetMeta().GetId(), map[string]*argonv1.DiskView{}
	for _, d := range s.GetDisks() {
		name := record.DiskName(d)
		byName[name] = &argonv1.DiskView{Server: s.GetMeta().GetName(), Disk: d, Usage: record.DiskUsage(st.Usage.Get(id), name)}
		views = append(views, byName[name])
	}
	for v, r := range placement.ReplicasOn(st, id) {
		view := byName[record.DiskOf(r)]
		if view == nil {
			continue
		}
		view.Replicas++
		others := slices.DeleteFunc(record.InSyncSet(v), func(o *argonv1.Replica) bool {
			return o == r || !placement.Alive(st, o.GetServerId()) || record.OnBadDisk(st.Servers.Get(o.GetServerId()), o)
		})
		switch {
		case !record.InSync(r):
		case len(others) == 0:
			view.VolumesLostOnFailure = append(view.VolumesLostOnFailure, v.GetMeta().GetName())
		case len(others) == 1:
			view.VolumesLeftWithOneReplica = append(view.VolumesLeftWithOneReplica, v.GetMeta().GetName())
		}
	}
	return views
}

// fullSoon is from how many days before it a full disk is warned of.
const fullSoon = 14

func diskWarnings(st *catalog.State, s *argonv1.Server) (w []string) {
	for _, d := range s.GetDisks() {
		which := record.DescribeDisk(d) + " on server " + s.GetMeta().GetName()
		switch days, grows := record.DaysLeft(record.DiskUsage(st.Usage.Get(s.GetMeta().GetId()), record.DiskName(d))); {
		case !record.Works(d):
			w = append(w, which+" is not used: "+d.GetProblem())
		case grows && days < fullSoon:
			w = append(w, fmt.Sprintf("%s is full within %s if it goes on so: see `argon disk ls`", which, english.Plural(int(days)+1, "day", "")))
		}
	}
	return w
}

// promise ranks a server's replicas of one volume, where it has two: the higher, the more it can give.
func promise(s *argonv1.Server, r *argonv1.Replica) uint64 {
	switch {
	case r.GetState() == creating || record.BeingRemoved(r) || record.OnBadDisk(s, r):
		return 0
	case record.InSync(r):
		return math.MaxUint64
	}
	return 1 + r.GetEqualBefore()
}
