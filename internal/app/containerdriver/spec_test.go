package containerdriver

import (
	"testing"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

func TestSpecConfinesContainer(t *testing.T) {
	guest := hypervisor.Spec{Container: &hypervisor.Container{LayerBytes: 64 << 20, PidsLimit: 100}}
	spec := specOf(guest, rootfs.Tree{}, Service{Dir: "/host/argon", Path: "/run/argon"})
	if want := (container.Mount{Source: "/host/argon", Target: "/run/argon", ReadOnly: true}); spec.Mounts[0] != want {
		t.Errorf("the services directory is mounted as %+v, want %+v", spec.Mounts[0], want)
	}
	if spec.LayerBytes != 64<<20 || spec.PidsLimit != 100 {
		t.Errorf("got a layer of %d bytes and %d processes", spec.LayerBytes, spec.PidsLimit)
	}
}
