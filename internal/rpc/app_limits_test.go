package rpc

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestContainerLimitRanges(t *testing.T) {
	for _, c := range []struct {
		layer uint64
		pids  uint32
		valid bool
	}{
		{0, 0, true},
		{minLayerBytes, minPidsLimit, true},
		{maxLayerBytes, maxPidsLimit, true},
		{minLayerBytes - mib, 0, false},
		{minLayerBytes + 1, 0, false},
		{1 << 63, 0, false},
		{0, minPidsLimit - 1, false},
		{0, 1<<32 - 1, false},
	} {
		spec := &argonv1.MachineSpec{Container: &argonv1.Container{WritableLayerBytes: c.layer, PidsLimit: c.pids}}
		if err := appContainer(nil, &argonv1.App{Spec: &argonv1.AppSpec{Template: spec}}); (err == nil) != c.valid {
			t.Errorf("layer %d, pids %d: got %v, want valid=%t", c.layer, c.pids, err, c.valid)
		}
	}
	if checkSettings(&argonv1.Settings{MaxUnpackedImageBytes: 1 << 63}) == nil {
		t.Error("a limit of 8 EiB on images was accepted")
	}
}
