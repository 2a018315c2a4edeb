package catalog

import (
	"strconv"
	"testing"

	"github.com/argon-cluster/argon/internal/host/chans"
)

func TestVolumeChanged(t *testing.T) {
	for changed, wakes := range map[Ref]bool{
		{KindVolume, "v"}: true, {KindLease, "s"}: true, {KindVolume, "w"}: false, {KindVolumeStatus, "v"}: false,
	} {
		v := NewView(NewStore(nil), nil)
		woken := v.VolumeChanged("v")
		v.wakePrimaries(Changes{Refs: map[Ref]struct{}{changed: {}}})
		select {
		case <-woken:
			woken = nil
		default:
		}
		if (woken == nil) != wakes {
			t.Errorf("change of %v wakes the primary of v: %v", changed, !wakes)
		}
	}
}

func TestInventedVolumesAreForgotten(t *testing.T) {
	v := NewView(NewStore(nil), nil)
	first := v.VolumeChanged("v")
	for i := range maxWatchedVolumes {
		v.VolumeChanged(strconv.Itoa(i))
	}
	if len(v.ofVolume) > maxWatchedVolumes || !chans.IsClosed(first) {
		t.Errorf("the view has %d channels; the first waiter was woken: %t", len(v.ofVolume), chans.IsClosed(first))
	}
}
