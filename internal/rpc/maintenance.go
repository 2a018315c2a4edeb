package rpc

import (
	"context"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// This file: growing, flattening and scrubbing volumes. Each is a wish in the
// record that the holder or the agents carry out.

// ResizeVolume returns once the volume, and the workload that uses it, have the new size.
func (s volumeService) ResizeVolume(ctx context.Context, req *connect.Request[argonv1.ResizeVolumeRequest]) (*connect.Response[argonv1.ResizeVolumeResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	size := req.Msg.GetSizeBytes()
	id, err := p.changeVolume(ctx, req.Msg, func(st *catalog.State, v *argonv1.Volume) error {
		if err := checkGrowth(v, size); err != nil {
			return err
		}
		if size > v.GetSizeBytes() {
			if err := checkHolds(st, v, size); err != nil {
				return err
			}
			v.DesiredSizeBytes = size
			return served(st, v, "growing")
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	st, err := p.await(ctx, func(st *catalog.State) bool {
		v := st.Volumes.Get(id)
		return v == nil || v.GetRemoving() || v.GetSizeBytes() >= size
	})
	if err != nil {
		return nil, err
	}
	v := st.Volumes.Get(id)
	if v == nil || v.GetRemoving() {
		return nil, failure(reasonBeingRemoved, "%s was removed while it grew", resource{"volume", req.Msg.GetName()})
	}
	return answer(&argonv1.ResizeVolumeResponse{Volume: volumeView(st, v)}, p.awaitOnlineResize(ctx, v))
}

// checkGrowth refuses what is no growth.
func checkGrowth(v *argonv1.Volume, size uint64) error {
	name := v.GetMeta().GetName()
	if size < v.GetSizeBytes() {
		return invalid("volume %s has %s: it can only grow, since what lies beyond %s would be lost; to have less, copy it to a smaller volume",
			name, humanize.IBytes(v.GetSizeBytes()), humanize.IBytes(size))
	}
	if size < v.GetDesiredSizeBytes() {
		return failure(reasonBusy, "%s is growing to %s already: give at least that", resource{"volume", name}, humanize.IBytes(v.GetDesiredSizeBytes()))
	}
	_, err := checkVolumeSize(name, size, origin{})
	return err
}

// checkHolds refuses a size that a server with a replica can't keep.
func checkHolds(st *catalog.State, v *argonv1.Volume, size uint64) error {
	for _, id := range record.ReplicaServers(v) {
		if s := st.Servers.Get(id); !placement.CanHold(s, size) {
			return failure(reasonUnsuitable, "%s can't grow to %s: the file system of server %s, which has a replica, can't hold more than %s in a volume", resource{"volume", v.GetMeta().GetName()}, humanize.IBytes(size), s.GetMeta().GetName(), humanize.IBytes(s.GetCapacity().GetLargestFileBytes()))
		}
	}
	return nil
}

// Flatten answers at once; the copying goes on in the background.
func (s volumeService) FlattenVolume(ctx context.Context, req *connect.Request[argonv1.FlattenVolumeRequest]) (*connect.Response[argonv1.FlattenVolumeResponse], error) {
	view, err := s.wish(ctx, req.Msg, func(_ *catalog.State, v *argonv1.Volume) error {
		if v.GetBase() == nil {
			return failure(reasonUnsuitable, "%s has no base: it needs no image and no other volume", resource{"volume", req.Msg.GetName()})
		}
		v.Base.Flattening = true
		return nil
	})
	return answer(&argonv1.FlattenVolumeResponse{Volume: view}, err)
}

// ScrubVolume answers at once; a scrub that is under way, or waits for its
// turn, is the one that is meant.
func (s volumeService) ScrubVolume(ctx context.Context, req *connect.Request[argonv1.ScrubVolumeRequest]) (*connect.Response[argonv1.ScrubVolumeResponse], error) {
	var number uint64
	view, err := s.wish(ctx, req.Msg, func(st *catalog.State, v *argonv1.Volume) error {
		if err := mirrored(v, "scrub"); err != nil {
			return err
		}
		if err := served(st, v, "scrub"); err != nil {
			return err
		}
		if v.GetScrub() == nil {
			v.Scrub = &argonv1.Scrub{}
		}
		if !record.ScrubPending(v) {
			v.Scrub.Requested = v.GetScrub().GetFinished() + 1
		}
		number = v.GetScrub().GetRequested()
		return nil
	})
	return answer(&argonv1.ScrubVolumeResponse{Volume: view, Number: number}, err)
}

// wish changes a volume's record, and returns the volume as it is then.
func (s volumeService) wish(ctx context.Context, req ofRecord, change func(*catalog.State, *argonv1.Volume) error) (*argonv1.VolumeView, error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	id, err := p.changeVolume(ctx, req, change)
	if err != nil {
		return nil, err
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	if v := st.Volumes.Get(id); v != nil {
		return volumeView(st, v), nil
	}
	return nil, failure(reasonNotFound, "%s is gone", resource{"volume", req.GetName()})
}

// changeVolume changes the record of a volume that is not being removed.
func (p *Parts) changeVolume(ctx context.Context, req ofRecord, change func(*catalog.State, *argonv1.Volume) error) (id string, err error) {
	return p.changeVolumes(ctx, req, func(st *catalog.State, v *argonv1.Volume, _ drafts) error { return change(st, v) })
}

// changeVolumes is changeVolume for a change that others go with.
func (p *Parts) changeVolumes(ctx context.Context, req ofRecord, change func(st *catalog.State, v *argonv1.Volume, others drafts) error) (id string, err error) {
	name := req.GetName()
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := byName(&st.Volumes, name)
		if !ok {
			return notFound("volume", name)
		}
		if old.GetRemoving() {
			return failure(reasonBeingRemoved, "%s is being removed", resource{"volume", name})
		}
		if err := unchanged("volume", old.GetMeta(), req); err != nil {
			return err
		}
		id = old.GetMeta().GetId()
		all := drafts{}
		if err := change(st, all.of(old), all); err != nil {
			return err
		}
		for id, v := range all {
			if !proto.Equal(st.Volumes.Get(id), v) {
				p.sign(ctx, st, v.GetMeta())
				txn.Put(v)
			}
		}
		return nil
	})
	return id, err
}
