package volumes

import catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"

// CheckStored validates the size and the replica count of a stored volume as the API would.
func CheckStored(v *catalogv1.Volume) error {
	name := v.GetMeta().GetName()
	if _, err := checkVolumeSize(name, max(v.GetSizeBytes(), v.GetDesiredSizeBytes()), cloneSource{}); err != nil {
		return err
	}
	_, err := CheckReplicas(name, v.GetDesiredReplicas())
	return err
}
