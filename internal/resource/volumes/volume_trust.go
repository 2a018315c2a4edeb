package volumes

import (
	"cmp"
	"context"
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

const untrusted = argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED

// TrustVolume records an operator's consent for servers to mount the volume for containers.
func (s Service) TrustVolume(ctx context.Context, req *argonv1.TrustVolumeRequest) (*argonv1.TrustVolumeResponse, error) {
	view, err := s.updateVolume(ctx, req, planTrust)
	if err != nil {
		return nil, err
	}
	return &argonv1.TrustVolumeResponse{Volume: view}, nil
}

// planTrust marks v as trusted, which means that the operator allows servers to mount v for
// containers. It fails while a machine or a client can write to v, because the operator cannot
// vouch for data that has not been written yet.
func planTrust(st *catalog.State, v *catalogv1.Volume) error {
	is := subject(v.GetMeta())
	for _, m := range []*catalogv1.Machine{MachineUsing(st, v), st.Machines.Get(v.GetAttachment().GetMachineId())} {
		if m != nil && !record.IsContainer(m) {
			return resource.Errorf(resource.ReasonInUse,
				"cannot trust %s: machine %s can write to it; detach the volume first", is, m.GetMeta().GetName())
		}
	}
	if v.GetAttachment().GetConnected() {
		return resource.Errorf(resource.ReasonInUse,
			"cannot trust %s: a client is connected; end the connection, import or export first", is)
	}
	if err := cmp.Or(CheckImportComplete(v), checkRestored(v, "cannot trust")); err != nil {
		return err
	}
	v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_TRUSTED
	return nil
}

// initialTrust returns whether a new volume is trusted, that is, whether servers may mount it for
// containers. A clone of a snapshot inherits the trust state of its parent volume.
func initialTrust(st *catalog.State, want CreateOptions) (argonv1.VolumeTrust, error) {
	parent, isClone := resource.ByName(&st.Volumes, want.Parent)
	switch {
	case want.trust && want.Image == "" && !isClone:
		return 0, resource.Invalidf("volume %s: trust applies only to a clone of an image or a snapshot; "+
			"an empty volume is trusted already",
			want.Name)
	case want.SystemContainer && (!isClone || record.Trusted(parent)) && (want.Image == "" || IsRootDisk(st, want.Image)), want.trust:
		return argonv1.VolumeTrust_VOLUME_TRUST_TRUSTED, nil
	case want.Image != "", want.Machine != "", want.Untrusted, isClone && !record.Trusted(parent):
		return untrusted, nil
	}
	return argonv1.VolumeTrust_VOLUME_TRUST_UNSPECIFIED, nil
}

// IsRootDisk reports whether the named image is a file system that a server has built for system containers.
func IsRootDisk(st *catalog.State, name string) bool {
	return catalog.Named(&st.Images, name).GetSourceFormat() == string(image.RootDisk)
}

// distrust marks a volume as untrusted, so that servers do not mount it for containers. It is
// called before an import or a client writes to the volume. The caller must already have attached
// the volume with Connect. That attachment makes TrustVolume fail until the writing is done.
func distrust(ctx context.Context, env *resource.Env, id string) error {
	_, err := env.Store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
		v.Trust = untrusted
		return nil
	})
	if err != nil {
		return fmt.Errorf("mark volume %s as untrusted: %w", id, err)
	}
	return nil
}

// CheckTrustedVolumes rejects an app whose instances would mount an untrusted volume. The agent
// checks again at each start.
func CheckTrustedVolumes(st *catalog.State, app *catalogv1.App) error {
	for _, place := range appplan.Slots(st, app) {
		for _, mount := range app.GetSpec().GetVolumes() {
			v, ok := resource.ByName(&st.Volumes, appplan.VolumeName(mount, place.Number))
			if v.GetBackupJobId() != "" {
				return CheckNotInternal(st, v, "cannot mount")
			}
			if ok && !record.Trusted(v) {
				return resource.Errorf(resource.ReasonUnsuitable, "%s: %w",
					resource.Object{Kind: "app", Name: app.GetMeta().GetName()}, record.UntrustedError(v)).
					Suggest(resource.Remedy(resource.ActionTrust, "volume", v.GetMeta().GetName()))
			}
		}
	}
	return nil
}
