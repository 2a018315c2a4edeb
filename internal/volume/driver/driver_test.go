package driver

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestEveryStoreIsRegistered(t *testing.T) {
	for number, name := range argonv1.VolumeStore_name {
		if _, ok := Lookup(argonv1.VolumeStore(number)); !ok {
			t.Errorf("%s has no capabilities", name)
		}
	}
	if _, ok := Lookup(99); ok {
		t.Error("Lookup found an unknown store")
	}
}

func TestHome(t *testing.T) {
	for store, want := range map[argonv1.VolumeStore]string{
		argonv1.VolumeStore_VOLUME_STORE_UNSPECIFIED: "",
		argonv1.VolumeStore_VOLUME_STORE_MIRROR:      "",
		argonv1.VolumeStore_VOLUME_STORE_LOCAL:       "a",
		99:                                           "",
	} {
		if got := Home(&catalogv1.Volume{Store: store, Replicas: []*argonv1.Replica{{ServerId: "a"}}}); got != want {
			t.Errorf("store %v: Home = %q, want %q", store, got, want)
		}
	}
	if got := Home(nil); got != "" {
		t.Errorf("Home(nil) = %q, want none", got)
	}
}
