package storage

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/volume/disks"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// mounted returns a data directory and its volume directory. A 64 MiB file system is mounted on the
// volume directory.
func mounted(t *testing.T) (dir, volumes string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("mounting needs root")
	}
	dir = t.TempDir()
	volumes = filepath.Join(dir, "volumes")
	must(t, os.Mkdir(volumes, 0o700))
	must(t, unix.Mount("none", volumes, "tmpfs", 0, "size=64m"))
	t.Cleanup(func() { _ = unix.Unmount(volumes, unix.MNT_DETACH) })
	return dir, volumes
}

// A server's disk capacity is that of the file system that holds its volumes.
func TestVolumesOnADiskOfTheirOwn(t *testing.T) {
	dir, volumes := mounted(t)
	has, err := host.FindResources(volumes)
	if err != nil {
		t.Fatal(err)
	}
	capacity, _, err := has.Measure()
	if err != nil || capacity.GetDiskBytes() != 64<<20 {
		t.Errorf("capacity = %v, %v", capacity, err)
	}
	store, err := replica.Open(replica.Options{FS: layer.OS{}, Dir: volumes, ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	d, err := disks.OpenDisks(t.Context(), volumes, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	u, err := Space{&Disks{host: d}, &mirror.Store{Replicas: store}, dir, nil, func() []*argonv1.ShareUsage { return nil }}.Measure()
	if err != nil || u.GetDisks()[0].GetTotalBytes() != 64<<20 || d.All()[0].State().GetProblem() != "" {
		t.Errorf("usage = %v, disk state = %v, err = %v", u, d.All()[0].State(), err)
	}
}

// failingFS fails syncs with an I/O error while *fails is true.
type failingFS struct {
	layer.OS
	fails *bool
}

type failingFile struct {
	layer.File
	fails *bool
}

func (f failingFS) Open(name string, create bool) (layer.File, error) {
	file, err := f.OS.Open(name, create)
	return failingFile{file, f.fails}, err
}

func (f failingFile) Sync() error {
	if *f.fails {
		return unix.EIO
	}
	return nil
}

// An I/O error in one replica takes the replica's disk out of use, unless that disk is the server's
// only disk.
func TestReplicaErrorFailsDisk(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for list, only := range map[string]bool{`{}`: true, `{"disks": [{"name": "d1", "root": "/nowhere"}]}`: false} {
		dir, log, fails := t.TempDir(), slog.New(slog.DiscardHandler), false
		must(os.CopyFS(dir, fstest.MapFS{"volumes": {Mode: os.ModeDir}, "disks/list.json": {Data: []byte(list)}}))
		all, err := disks.OpenDisks(t.Context(), filepath.Join(dir, "volumes"), log)
		must(err)
		d := &Disks{host: all, options: replica.Options{FS: failingFS{fails: &fails}, ClusterID: "c", BootID: "b", Log: log}}
		must(d.open(all.All()[0]))
		store := d.replicas.Drop("main")
		_, err = store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: 1 << 20})
		must(err)
		r, err := store.Get("v", 1)
		must(err)
		fails = true
		if _, _, err := r.Seal(1, "s"); err == nil || (d.Disks()[0].GetProblem() == "") != only {
			t.Errorf("with %s, after %v: %v", list, err, d.Disks()[0])
		}
		_ = store.Close() // the store has failed
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
