package volumes

import (
	"context"
	"time"

	"github.com/dustin/go-humanize"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// onlineResizeTimeout limits the wait for a running workload to pick up its volume's new size.
const onlineResizeTimeout = 5 * time.Minute

// awaitOnlineResize waits until the workload that uses the grown volume v has its new size, and
// returns an error if that fails.
func awaitOnlineResize(ctx context.Context, env *resource.Env, v *catalogv1.Volume) error {
	bounded, cancel := context.WithTimeout(ctx, onlineResizeTimeout)
	defer cancel()
	st, err := env.Await(bounded, func(st *catalog.State) bool {
		seen := sizeInGuest(st, v)
		return seen == nil || seen.GetSizeBytes() >= v.GetSizeBytes()
	})
	if err != nil && (st == nil || ctx.Err() != nil) {
		return err
	}
	is, size := subject(v.GetMeta()), humanize.IBytes(v.GetSizeBytes())
	switch seen := sizeInGuest(st, v); {
	case seen == nil:
	case seen.GetSizeBytes() < v.GetSizeBytes():
		return resource.Errorf(resource.ReasonTimeout,
			"%s has grown to %s, but %s does not have the new size after %v: repeat the resize to keep waiting",
			is, size, DescribeOwner(MachineUsing(st, v)), onlineResizeTimeout)
	case seen.GetError() != "":
		return resource.Errorf(resource.ReasonInterrupted,
			"%s has grown to %s, but the online resize in %s failed: %s; fix the cause, then repeat the resize",
			is, size, DescribeOwner(MachineUsing(st, v)), seen.GetError())
	}
	return nil
}

// sizeInGuest returns the size of v as reported by the running workload that uses it, or nil if
// there is none. A workload that is not running gets the new size when it starts.
func sizeInGuest(st *catalog.State, v *catalogv1.Volume) *argonv1.DiskSize {
	m := MachineUsing(st, v)
	if !record.Running(m) || !placement.Alive(st, m.GetStatus().GetServerId()) {
		return nil
	}
	for _, d := range m.GetStatus().GetDiskSizes() {
		if d.GetVolumeId() == v.GetMeta().GetId() {
			return d
		}
	}
	return nil
}

// planResize asks the primary to grow a volume. The call waits until the volume and its workload have the new size.
func planResize(w standard.Write, v *catalogv1.Volume, size uint64) error {
	w.AfterCommit(func(ctx context.Context) error { return awaitResize(ctx, w.Env, v.GetMeta(), size) })
	if err := checkGrowth(v, size); err != nil || size == v.GetSizeBytes() {
		return err
	}
	if err := CheckFileSizeLimit(w.State, v, size); err != nil {
		return err
	}
	v.DesiredSizeBytes = size
	return checkAttachable(w.State, v, "growing")
}

func awaitResize(ctx context.Context, env *resource.Env, meta *argonv1.Meta, size uint64) error {
	var v *catalogv1.Volume
	_, err := env.Await(ctx, func(st *catalog.State) bool {
		v = st.Volumes.Get(meta.GetId())
		return v == nil || v.GetRemoving() || v.GetSizeBytes() >= size
	})
	switch {
	case err != nil:
		return err
	case v == nil || v.GetRemoving():
		return resource.Errorf(resource.ReasonBeingRemoved, "%s was removed during the resize", subject(meta))
	}
	return awaitOnlineResize(ctx, env, v)
}
