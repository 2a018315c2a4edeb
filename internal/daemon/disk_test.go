package daemon

import (
	"log/slog"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// mounted are the paths of a server whose volumes lie on a file system of their
// own, of 64 MiB.
func mounted(t *testing.T) paths {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("mounting needs root")
	}
	run, err := os.MkdirTemp("", "d") // sockets want short names
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(run) })
	p := paths{dir: t.TempDir(), runDir: run}
	if err := p.make(); err != nil {
		t.Fatal(err)
	}
	mount(t, p)
	t.Cleanup(func() { _ = unix.Unmount(p.volumes(), unix.MNT_DETACH) })
	return p
}

func mount(t *testing.T, p paths) {
	t.Helper()
	if err := unix.Mount("none", p.volumes(), "tmpfs", 0, "size=64m"); err != nil {
		t.Fatal(err)
	}
}

// What a server has is what lies where its volumes do.
func TestVolumesOnADiskOfTheirOwn(t *testing.T) {
	p := mounted(t)
	has, err := host.FindResources(p.volumes())
	if err != nil {
		t.Fatal(err)
	}
	capacity, _, err := has.Measure()
	if err != nil || capacity.GetDiskBytes() != 64<<20 {
		t.Errorf("the capacity is %v, %v", capacity, err)
	}
	store, err := replica.Open(replica.Options{FS: layer.OS{}, Dir: p.volumes(), ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	d, err := host.OpenDisks(t.Context(), p.volumes(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	u, err := space{&disks{host: d}, &mirror.Store{Replicas: store}, p.dir, nil}.Measure()
	if err != nil || u.GetDisks()[0].GetTotalBytes() != 64<<20 || d.All()[0].State().GetProblem() != "" {
		t.Errorf("%v is measured of %v, %v", u, d.All()[0].State(), err)
	}
}
