package clusters

import (
	"cmp"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

func TestContainerLimitRanges(t *testing.T) {
	for _, c := range []struct {
		layer uint64
		pids  uint32
		valid bool
	}{
		{0, 0, true},
		{16 * resource.MiB, 32, true},
		{1 << 40, 1 << 20, true},
		{16*resource.MiB - resource.MiB, 0, false},
		{16*resource.MiB + 1, 0, false},
		{1 << 63, 0, false},
		{0, 32 - 1, false},
		{0, 1<<32 - 1, false},
	} {
		spec := &argonv1.MachineSpec{Container: &argonv1.Container{WritableLayerBytes: c.layer, PidsLimit: c.pids}}
		if err := cmp.Or(standard.CheckLimits(spec), apps.CheckAppContainer(nil, &catalogv1.App{Spec: &argonv1.AppSpec{Template: spec}})); (err == nil) != c.valid {
			t.Errorf("layer %d, pids %d: got %v, want valid=%t", c.layer, c.pids, err, c.valid)
		}
	}
	if checkSettings(&argonv1.Settings{MaxUnpackedImageBytes: 1 << 63}) == nil {
		t.Error("a limit of 8 EiB on images was accepted")
	}
}

func TestContainerCapabilities(t *testing.T) {
	for _, c := range []struct {
		added  string
		shares []*argonv1.ShareMount
		valid  bool
	}{
		{"SYS_PTRACE SYS_ADMIN", nil, true},
		{"SYS_ADMIN", []*argonv1.ShareMount{{Name: "home"}}, false},
		{"SYS_PTRACE SYS_PTRACE", nil, true}, // as in Docker
		{"SYS_MODULE", nil, false},
		{"ALL", nil, false},
	} {
		spec := &argonv1.MachineSpec{Shares: c.shares, Container: &argonv1.Container{Capabilities: strings.Fields(c.added)}}
		if err := cmp.Or(standard.CheckLimits(spec), apps.CheckAppContainer(nil, &catalogv1.App{Spec: &argonv1.AppSpec{Template: spec}})); (err == nil) != c.valid {
			t.Errorf("%s with shares %v: got %v, want valid=%t", c.added, c.shares, err, c.valid)
		}
	}
}
