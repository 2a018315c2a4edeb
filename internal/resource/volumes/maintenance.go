package volumes

import (
	"context"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file implements flattening and scrubbing of volumes. Each operation sets desired
// state in the volume's record, and the primary or the agents carry it out.

// checkGrowth returns an error if size is invalid or would shrink the volume.
func checkGrowth(v *catalogv1.Volume, size uint64) error {
	name := v.GetMeta().GetName()
	if size < v.GetSizeBytes() {
		return resource.Invalidf("volume %s: cannot shrink from %s to %s without losing data; copy the data to a smaller volume instead",
			name, humanize.IBytes(v.GetSizeBytes()), humanize.IBytes(size))
	}
	if size < v.GetDesiredSizeBytes() {
		return resource.Errorf(resource.ReasonBusy, "%s is already being resized to %s: specify at least that size",
			subject(v.GetMeta()), humanize.IBytes(v.GetDesiredSizeBytes()))
	}
	_, err := checkVolumeSize(name, size, cloneSource{})
	return err
}

// CheckFileSizeLimit returns an error if size exceeds the file size limit of a server that has a
// replica.
func CheckFileSizeLimit(st *catalog.State, v *catalogv1.Volume, size uint64) error {
	for _, id := range record.ReplicaServers(v) {
		if s := st.Servers.Get(id); !placement.CanHold(s, size) {
			return resource.Errorf(resource.ReasonUnsuitable,
				"cannot resize %s to %s: the file system of replica server %s limits a volume to %s",
				subject(v.GetMeta()), humanize.IBytes(size),
				s.GetMeta().GetName(), humanize.IBytes(s.GetCapacity().GetLargestFileBytes()))
		}
	}
	return nil
}

// FlattenVolume starts copying the base's data into a volume. It returns immediately, and the copy
// continues in the background.
func (s Service) FlattenVolume(ctx context.Context, req *argonv1.FlattenVolumeRequest) (*argonv1.FlattenVolumeResponse, error) {
	view, err := s.updateVolume(ctx, req, func(_ *catalog.State, v *catalogv1.Volume) error {
		if v.GetBase() == nil {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s has no base: it does not depend on an image or another volume, so there is nothing to flatten",
				resource.Object{Kind: "volume", Name: req.GetName()})
		}
		v.Base.Flattening = true
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.FlattenVolumeResponse{Volume: view}, nil
}

// ScrubVolume requests a scrub and returns immediately. If a scrub is already running or queued, it
// returns the number of that scrub.
func (s Service) ScrubVolume(ctx context.Context, req *argonv1.ScrubVolumeRequest) (*argonv1.ScrubVolumeResponse, error) {
	var number uint64
	view, err := s.updateVolume(ctx, req, func(st *catalog.State, v *catalogv1.Volume) error {
		if err := requireCapability(v, driver.Of(v).Scrub, "scrub"); err != nil {
			return err
		}
		if err := checkAttachable(st, v, "scrub"); err != nil {
			return err
		}
		record.RequestScrub(v)
		number = v.GetScrub().GetRequested()
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ScrubVolumeResponse{Volume: view, Number: number}, nil
}

// updateVolume changes a volume's record and returns the updated volume as the API presents it.
func (s Service) updateVolume(
	ctx context.Context, req resource.RecordRequest, change func(*catalog.State, *catalogv1.Volume) error,
) (*argonv1.Volume, error) {
	id, err := changeVolume(ctx, s.Env, req, change)
	if err != nil {
		return nil, err
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if v := st.Volumes.Get(id); v != nil {
		return apiview.Volume(st, v), nil
	}
	return nil, resource.Errorf(resource.ReasonNotFound, "%s no longer exists", resource.Object{Kind: "volume", Name: req.GetName()})
}

// changeVolume changes the record of a volume that is not being removed.
func changeVolume(
	ctx context.Context, env *resource.Env, req resource.RecordRequest, change func(*catalog.State, *catalogv1.Volume) error,
) (id string, err error) {
	name := req.GetName()
	err = env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := resource.ByName(&st.Volumes, name)
		if !ok {
			return resource.NotFound("volume", name)
		}
		if old.GetRemoving() {
			return resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", resource.Object{Kind: "volume", Name: name})
		}
		if err := resource.CheckRevision("volume", old.GetMeta(), req); err != nil {
			return err
		}
		id = old.GetMeta().GetId()
		v := proto.CloneOf(old)
		if err := change(st, v); err != nil || proto.Equal(old, v) {
			return err
		}
		env.SetChangedBy(ctx, st, v.GetMeta())
		txn.Put(v)
		return nil
	})
	return id, err
}
