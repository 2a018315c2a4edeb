package rpc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/volume/stream"
)

// withSnapshotData returns a test cluster with one in-memory volume, "db". The volume has two
// snapshots, monday and tuesday, which differ slightly.
func withSnapshotData(t *testing.T) (w *fixture, fake *fakeVolumes, monday, tuesday []byte) {
	t.Helper()
	w = withVolume(t, "db")
	monday = disk(8 * resource.MiB)
	clear(monday[2*resource.MiB : 5*resource.MiB])
	tuesday = slices.Clone(monday)
	copy(tuesday[3*resource.MiB+4096:], "written on tuesday")
	clear(tuesday[6*resource.MiB : 6*resource.MiB+64<<10])
	w.must(w.snapshot("db", "monday"))
	w.must(w.snapshot("db", "tuesday"))
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Snapshots[0].Generation, v.Snapshots[1].Generation = 10, 20 })
	v, err := w.store.Volumes.ByName(t.Context(), "db")
	w.must(err)
	id := v.GetMeta().GetId()
	fake = &fakeVolumes{disks: map[string]*fakeDisk{}, snapshots: map[string]fakeView{
		id + "/1": {data: monday}, id + "/2": {data: tuesday, before: monday},
	}}
	w.env.Volumes = fake
	w.env.ServerID = v.GetReplicas()[0].GetServerId()
	return w, fake, monday, tuesday
}

func (w *fixture) export(req *argonv1.ExportVolumeRequest) ([]byte, error) {
	s, err := w.volumes.ExportVolume(w.t.Context(), req)
	w.must(err)
	defer s.Close()
	var b bytes.Buffer
	for s.Receive() {
		b.Write(s.Msg().GetData())
		b.Write(make([]byte, s.Msg().GetZeros()))
	}
	return b.Bytes(), s.Err()
}

func (w *fixture) importVolume(name string, data []byte) (*argonv1.Volume, error) {
	s := opened(w.volumes.ImportVolume(w.t.Context()))
	_ = s.Send(&argonv1.ImportVolumeRequest{Part: &argonv1.ImportVolumeRequest_Header_{Header: &argonv1.ImportVolumeRequest_Header{Name: name}}})
	for chunk := range slices.Chunk(data, 100_000) {
		if s.Send(&argonv1.ImportVolumeRequest{Part: &argonv1.ImportVolumeRequest_Data{Data: chunk}}) != nil {
			break
		}
	}
	_ = s.CloseRequest()
	defer s.CloseResponse()
	for {
		res, err := s.Receive()
		if err != nil {
			return nil, err
		}
		if res.GetVolume() != nil {
			return res.GetVolume(), nil
		}
	}
}

// diskFor registers a disk for the volume with the given name, before that volume is created and
// connected.
func (w *fixture) diskFor(fake *fakeVolumes, name string, content []byte) *fakeDisk {
	d := &fakeDisk{data: content}
	w.env.Volumes = &namedVolumes{fake, w, name, d}
	return d
}

// namedVolumes looks up a fake disk by volume name, because a test knows a volume's name before the
// volume has an ID.
type namedVolumes struct {
	*fakeVolumes
	w    *fixture
	name string
	disk *fakeDisk
}

func (n *namedVolumes) Connect(_ context.Context, id string) (resource.Connection, error) {
	if n.w.view.State().Volumes.Get(id).GetMeta().GetName() != n.name {
		return nil, errors.New("unexpected volume")
	}
	return fakeConnection{disk: n.disk}, nil
}

func TestExport(t *testing.T) {
	w, _, monday, tuesday := withSnapshotData(t)
	raw, err := w.export(&argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "tuesday", Format: "raw"})
	if err != nil || !bytes.Equal(raw, tuesday) {
		t.Errorf("raw: %v, equal: %v", err, bytes.Equal(raw, tuesday))
	}
	whole, err := w.export(&argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "monday", Format: "stream"})
	w.must(err)
	h, err := stream.Verify(bytes.NewReader(whole))
	if err != nil || h.Size != int64(len(monday)) || h.Snapshot != (stream.Point{ID: 1, Generation: 10, Name: "monday"}) || !h.Whole() {
		t.Errorf("stream: %v, %v", h, err)
	}
	diff, err := w.export(&argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "tuesday", Since: "monday", Format: "stream"})
	w.must(err)
	h, err = stream.Verify(bytes.NewReader(diff))
	if err != nil || h.Base.Name != "monday" || len(diff) > 3*resource.MiB {
		t.Errorf("incremental stream: %v, %v, %d bytes", h, err, len(diff))
	}
	for substr, c := range map[string]struct {
		code connect.Code
		req  *argonv1.ExportVolumeRequest
	}{
		"want raw, qcow2 or stream":  {connect.CodeInvalidArgument, &argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "monday", Format: "tar"}},
		"requires the stream format": {connect.CodeInvalidArgument, &argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "tuesday", Since: "monday", Format: "raw"}},
		"was not taken before":       {connect.CodeInvalidArgument, &argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "monday", Since: "tuesday", Format: "stream"}},
		`no snapshot "friday"`:       {connect.CodeNotFound, &argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "friday", Format: "raw"}},
	} {
		_, err := w.export(c.req)
		wantError(t, err, c.code, substr)
	}
	// Exporting a volume's current contents creates a temporary snapshot. That snapshot is removed
	// even if reading it fails.
	if _, err := w.export(&argonv1.ExportVolumeRequest{Volume: "db", Format: "raw"}); err == nil {
		t.Error("export of an unreadable snapshot succeeded")
	}
	_, err = w.env.Await(t.Context(), func(st *catalog.State) bool {
		v, _ := resource.ByName(&st.Volumes, "db")
		return len(v.GetSnapshots()) == 2
	})
	w.must(err)
}

func TestImportStreams(t *testing.T) {
	w, fake, monday, tuesday := withSnapshotData(t)
	whole, err := w.export(&argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "monday", Format: "stream"})
	w.must(err)
	diff, err := w.export(&argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "tuesday", Since: "monday", Format: "stream"})
	w.must(err)

	copied := w.diskFor(fake, "copy", make([]byte, len(monday)))
	for what, bad := range map[string][]byte{"cut": whole[:len(whole)-1], "flipped": flip(whole, len(whole)/2), "longer": append(slices.Clone(whole), 0)} {
		_, err := w.importVolume("copy", bad)
		wantError(t, err, connect.CodeInvalidArgument, "volume copy: snapshot stream is damaged")
		if _, err := w.store.Volumes.ByName(t.Context(), "copy"); !errors.Is(err, catalog.ErrNotFound) || !allZero(copied.data) {
			t.Errorf("%s: damaged stream created a volume or wrote data: %v", what, err)
		}
	}
	_, err = w.importVolume("copy", diff)
	wantError(t, err, connect.CodeFailedPrecondition, "import that snapshot first")

	v, err := w.importVolume("copy", whole)
	w.must(err)
	if s := v.GetStatus().GetSnapshots(); !bytes.Equal(copied.data, monday) || len(s) != 1 || s[0].GetName() != "monday" || len(v.GetMeta().GetLabels()) != 0 {
		t.Fatalf("imported %v, equal: %v", v, bytes.Equal(copied.data, monday))
	}
	_, err = w.importVolume("copy", whole)
	wantError(t, err, connect.CodeAlreadyExists, "already exists")
	_, err = w.importVolume("db", diff)
	wantError(t, err, connect.CodeFailedPrecondition, "not the volume's newest snapshot")

	// An incremental stream is rejected if it is damaged, or if the volume has been written since
	// the stream's base snapshot. If the stream cannot be applied completely, the volume is rolled
	// back.
	id := v.GetMeta().GetId()
	w.updateVolume("copy", func(v *catalogv1.Volume) { v.Snapshots[0].Generation = 3 })
	_, err = w.importVolume("copy", flip(diff, len(diff)-70))
	wantError(t, err, connect.CodeInvalidArgument, "nothing was changed")
	if !bytes.Equal(copied.data, monday) {
		t.Error("a damaged stream changed the volume")
	}
	w.setNextSnapshots(fake, id, monday, slices.Concat([]byte{1}, monday[1:]))
	_, err = w.importVolume("copy", diff)
	wantError(t, err, connect.CodeFailedPrecondition, "modified after snapshot monday")

	w.setNextSnapshots(fake, id, monday, monday)
	copied.fails, copied.after = errors.New("the disk is on fire"), 1
	_, err = w.importVolume("copy", diff)
	if err == nil || !bytes.Contains([]byte(err.Error()), []byte("on fire")) {
		t.Errorf("import to a failing disk: %v", err)
	}
	w.updateVolume("copy", func(v *catalogv1.Volume) {
		if v.GetRollbackTo() != 1 {
			t.Error("partial import was not rolled back")
		}
		v.RollbackTo = 0
	})
	copy(copied.data, monday)
	copied.fails = nil
	v, err = w.importVolume("copy", diff)
	w.must(err)
	if s := v.GetStatus().GetSnapshots(); !bytes.Equal(copied.data, tuesday) || len(s) != 2 || s[1].GetName() != "tuesday" {
		t.Errorf("after incremental import: %v, equal: %v", v, bytes.Equal(copied.data, tuesday))
	}
}

// setNextSnapshots sets the contents of the volume's future snapshots.
func (w *fixture) setNextSnapshots(fake *fakeVolumes, id string, base, now []byte) {
	for n := range 20 {
		fake.snapshots[fmt.Sprint(id, "/", n+2)] = fakeView{data: now, before: base}
	}
}

func flip(b []byte, at int) []byte {
	b = slices.Clone(b)
	b[at] ^= 1
	return b
}

func TestImportInvalidInput(t *testing.T) {
	w := newFixture(t)
	s := opened(w.volumes.ImportVolume(t.Context()))
	_ = s.CloseRequest()
	_, err := s.Receive()
	wantError(t, err, connect.CodeInvalidArgument, "must start with the volume header")
	_, err = w.importVolume("Bad Name", nil)
	wantError(t, err, connect.CodeInvalidArgument, "volume name")
	_, err = w.importVolume("empty", nil)
	if err == nil || errors.Is(err, io.EOF) {
		t.Errorf("empty file: %v", err)
	}
}
