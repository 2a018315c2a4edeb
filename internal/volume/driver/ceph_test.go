package driver

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestOnlyWarningsAboutDataDegradeCephVolumes(t *testing.T) {
	v := &catalogv1.Volume{StoreName: "big", RbdImages: []*argonv1.RbdImage{
		{Store: "big", State: argonv1.RbdImageState_RBD_IMAGE_STATE_READY},
	}}
	for status, want := range map[*catalogv1.StoreStatus]argonv1.VolumeHealth{
		{Detail: "clock skew detected"}: healthy,
		{RedundancyReduced: true}:       degraded,
		{InconsistentGroups: 1}:         degraded,
	} {
		status.Health = argonv1.StoreHealth_STORE_HEALTH_DEGRADED
		st := catalog.NewState()
		st.Stores.Put("big", &catalogv1.Store{Meta: &argonv1.Meta{Name: "big"}, Status: status})
		if got, _ := (cephStore{}).Health(st, v); got != want {
			t.Errorf("%v: the volume is %v, want %v", status, got, want)
		}
	}
}
