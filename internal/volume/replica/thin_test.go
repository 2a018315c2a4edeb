package replica_test

import (
	"bytes"
	"log/slog"
	"testing"

	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// A resynced replica uses no more space than its source, although a resync copies whole regions.
// Its old data is deallocated.
func TestResyncStaysThin(t *testing.T) {
	store, err := replica.Open(replica.Options{FS: layer.OS{}, Dir: t.TempDir(), ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const size, region = 16 << 20, 1 << 20
	open := func(id uint32) (*replica.Replica, *replica.Session) {
		t.Helper()
		_, err := store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: id, Size: size})
		must(err)
		r, err := store.Get("v", id)
		must(err)
		s, _, err := r.Seal(1, "s")
		must(err)
		return r, s
	}
	source, from := open(1)
	target, to := open(2)
	page := bytes.Repeat([]byte("x"), 4096)
	for at := int64(0); at < size; at += 64 << 10 {
		must(from.WriteAt(page, at, 2, false))
	}
	must(to.WriteAt(bytes.Repeat([]byte("old"), size/3/512*512), 0, 2, false))
	_, err = to.BeginSync(2, 3, size)
	must(err)
	p := make([]byte, region)
	for at := int64(0); at < size; at += region {
		must(from.ReadAt(p, at))
		must(to.WriteAt(p, at, 3, false))
	}
	must(to.EndSync())
	must(from.Flush())
	want, _, err := source.Usage()
	must(err)
	got, _, err := target.Usage()
	must(err)
	if got > want+128<<10 {
		t.Errorf("target uses %d bytes, source uses %d", got, want)
	}
	// Outside a resync, writing zeros allocates space.
	must(to.WriteAt(make([]byte, region), 0, 4, false))
	must(to.Flush())
	if now, _, err := target.Usage(); err != nil || now < got+region/2 {
		t.Errorf("usage after writing zeros is %d bytes, was %d; error: %v", now, got, err)
	}
	// A repair must store zero pages as holes, because the original data had holes there.
	thin := bytes.Clone(p[:8192])
	clear(thin[4096:])
	thin = append(thin, make([]byte, region-len(thin))...)
	must(to.WriteThin(thin, 0, 5))
	must(to.Flush())
	if now, _, err := target.Usage(); err != nil || now > got+16<<10 {
		t.Errorf("usage after repair is %d bytes, was %d; error: %v", now, got, err)
	}
	read := make([]byte, region)
	must(to.ReadAt(read, 0))
	if !bytes.Equal(read, thin) {
		t.Error("repaired region reads back wrong data")
	}
	must(store.Close())
}
