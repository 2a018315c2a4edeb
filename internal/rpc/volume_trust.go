package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// TrustVolume records an operator's consent that servers mount the volume for containers.
func (s volumeService) TrustVolume(ctx context.Context, req *connect.Request[argonv1.TrustVolumeRequest]) (*connect.Response[argonv1.TrustVolumeResponse], error) {
	view, err := s.wish(ctx, req.Msg, planTrust)
	return answer(&argonv1.TrustVolumeResponse{Volume: view}, err)
}

// planTrust marks v as trusted. It fails while a machine or a client has write access,
// because the consent would then cover content that does not exist yet.
func planTrust(st *catalog.State, v *argonv1.Volume) error {
	is := resource{"volume", v.GetMeta().GetName()}
	for _, m := range []*argonv1.Machine{userOf(st, v), st.Machines.Get(v.GetAttachment().GetMachineId())} {
		if m != nil && m.GetCopyOf() == nil {
			return failure(reasonInUse, "trust %s: machine %s can write to it; detach the volume first", is, m.GetMeta().GetName())
		}
	}
	if v.GetAttachment().GetConnected() {
		return failure(reasonInUse, "trust %s: a client is connected; end `argon volume connect`, the import or the export first", is)
	}
	if err := filled(v); err != nil {
		return err
	}
	v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_TRUSTED
	return nil
}
