package record

import (
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Trusted reports whether a server's kernel is allowed to mount the volume for a container. That
// requires that only Argon has written the volume's blocks, or that an operator has marked the
// volume as trusted. See docs/decisions/0068.
func Trusted(v *catalogv1.Volume) bool {
	if v.GetTrust() == argonv1.VolumeTrust_VOLUME_TRUST_UNSPECIFIED {
		return v.GetImageId() == "" && v.GetOwnerMachineId() == "" && v.GetCheckpointId() == ""
	}
	return v.GetTrust() == argonv1.VolumeTrust_VOLUME_TRUST_TRUSTED
}

// UntrustedError explains why a container cannot mount v.
func UntrustedError(v *catalogv1.Volume) error {
	return fmt.Errorf("volume %s is untrusted and cannot be mounted in a container: "+
		"an image, an import, a machine or a client has written its file system",
		v.GetMeta().GetName())
}
