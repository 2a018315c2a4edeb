package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/stream"
)

const (
	formatRaw    = "raw"
	formatQCOW2  = "qcow2"
	formatStream = "stream"

	// ExportChunkSize is the maximum number of data bytes in one message.
	ExportChunkSize = 1 << 20
)

type exportStream = resource.Sender[argonv1.ExportVolumeResponse]

// ExportVolume streams a snapshot from a server that has it. If the request names no snapshot, a
// temporary one is taken.
func (s Service) ExportVolume(ctx context.Context, req *argonv1.ExportVolumeRequest, to exportStream) error {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	if err := checkMayAccess(ctx, st, catalog.Named(&st.Volumes, req.GetVolume())); err != nil {
		return err
	}
	if !slices.Contains([]string{formatRaw, formatQCOW2, formatStream}, req.GetFormat()) {
		return resource.Invalidf("volume %s: invalid format %q (want raw, qcow2 or stream)", req.GetVolume(), req.GetFormat())
	}
	if req.GetSince() != "" && req.GetFormat() != formatStream {
		return resource.Invalidf("volume %s: an incremental export requires the stream format", req.GetVolume())
	}
	end, err := s.Env.BeginExport(ctx)
	if err != nil {
		return err
	}
	defer end()
	if req.GetSnapshot() == "" {
		name, remove, err := TemporarySnapshot(ctx, s.Env, s.Freezer, req.GetVolume(), "", "export")
		if err != nil {
			return err
		}
		defer remove()
		req.Snapshot = name
	}
	what, err := planExport(ctx, s.Env, req)
	if err != nil {
		return err
	}
	if !resource.IsForwarded(ctx) && !slices.Contains(what.servers, s.Env.ServerID) {
		volumes, err := s.Env.Peers.Volumes(what.servers[0])
		if err != nil {
			return err
		}
		there, err := volumes.ExportVolume(ctx, req)
		return resource.CopyResponses(there, err, to.Send)
	}
	err = export(ctx, s.Env, what, to)
	if errors.Is(err, fs.ErrClosed) && !record.External(what.volume) {
		return resource.Errorf(resource.ReasonUnavailable,
			"volume %s: the replica that was being exported has been moved or removed: try again", req.GetVolume())
	}
	if errors.Is(err, volume.ErrDamaged) {
		return resource.Errorf(resource.ReasonDamaged, "%w", err).
			Suggest(resource.Remedy(resource.ActionScrub, "volume", req.GetVolume()))
	}
	return err
}

// exportPlan describes the source and format of an export.
type exportPlan struct {
	volume         *catalogv1.Volume
	snapshot, base *argonv1.Snapshot // base is nil for a full export
	cluster        string
	format         string
	// servers lists the live servers that have the snapshot.
	servers []string
}

func planExport(ctx context.Context, env *resource.Env, m *argonv1.ExportVolumeRequest) (exportPlan, error) {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return exportPlan{}, err
	}
	v, s, err := findSnapshot(st, m.GetVolume(), m.GetSnapshot())
	if err != nil {
		return exportPlan{}, err
	}
	if err := checkSnapshotUsable(v, s); err != nil {
		return exportPlan{}, err
	}
	what := exportPlan{volume: v, snapshot: s, cluster: st.Cluster.GetId(), format: m.GetFormat()}
	if m.GetSince() != "" {
		if _, what.base, err = findSnapshot(st, m.GetVolume(), m.GetSince()); err != nil {
			return exportPlan{}, err
		}
		if err := checkSnapshotUsable(v, what.base); err != nil {
			return exportPlan{}, err
		}
		if what.base.GetId() >= s.GetId() {
			return exportPlan{}, resource.Invalidf("volume %s: snapshot %s was not taken before snapshot %s",
				m.GetVolume(), m.GetSince(), s.GetName())
		}
	}
	if record.External(v) {
		if what.servers = []string{v.GetMaintenanceServerId()}; driver.HasClient(st.Servers.Get(env.ServerID)) {
			what.servers[0] = env.ServerID
		}
		if what.servers[0] == "" {
			return exportPlan{}, resource.Errorf(resource.ReasonUnsuitable, "%w", driver.CheckClient(st, v, env.ServerID))
		}
		return what, nil
	}
	var away []string
	for _, id := range record.SnapshotServers(v, s) {
		if placement.Alive(st, id) {
			what.servers = append(what.servers, id)
		} else {
			away = append(away, resource.ServerName(st, id))
		}
	}
	if len(what.servers) == 0 {
		return exportPlan{}, resource.Errorf(resource.ReasonUnavailable,
			"%s is only on server %s, which is down: start it",
			snapshotSubject(m.GetVolume()+"/"+s.GetName()), strings.Join(away, ", "))
	}
	return what, nil
}

func (e exportPlan) header() stream.Header {
	h := stream.Header{
		ClusterID: e.cluster, VolumeID: e.volume.GetMeta().GetId(), VolumeName: e.volume.GetMeta().GetName(),
		Size: int64(e.snapshot.GetSizeBytes()), Taken: e.snapshot.GetCreated().GetSeconds(), Snapshot: pointOf(e.snapshot),
	}
	if e.base != nil {
		h.Base = pointOf(e.base)
	}
	return h
}

func pointOf(s *argonv1.Snapshot) stream.Point {
	return stream.Point{ID: s.GetId(), Generation: s.GetGeneration(), Name: s.GetName()}
}

// openSnapshot opens the snapshot in its Ceph store, or on the best local replica that has it.
func openSnapshot(ctx context.Context, env *resource.Env, e exportPlan) (resource.SnapshotView, error) {
	if record.External(e.volume) {
		return env.Volumes.OpenExternalSnapshot(ctx, e.volume, e.snapshot, e.base)
	}
	own := env.View.State().Servers.Get(env.ServerID)
	better := func(a, b *argonv1.Replica) int { return cmp.Compare(replicaRank(own, b), replicaRank(own, a)) }
	for _, r := range slices.SortedFunc(slices.Values(e.volume.GetReplicas()), better) {
		if r.GetServerId() == env.ServerID && slices.Contains(e.snapshot.GetReplicaIds(), r.GetId()) {
			view, err := env.Volumes.OpenSnapshot(e.volume.GetMeta().GetId(), r.GetId(), e.snapshot.GetId())
			if err != nil {
				return nil, fmt.Errorf("open snapshot %s of volume %s: %w", e.snapshot.GetName(), e.volume.GetMeta().GetName(), err)
			}
			all := &SnapshotReader{Env: env, VolumeID: e.volume.GetMeta().GetId(), SnapshotID: e.snapshot.GetId()}
			return redundantView{view, func(p []byte, off int64) error { return all.ReadAt(ctx, p, off) }}, nil
		}
	}
	return nil, resource.Errorf(resource.ReasonUnavailable, "%s of volume %s is no longer on this server: try again",
		snapshotSubject(e.snapshot.GetName()), e.volume.GetMeta().GetName())
}

// redundantView reads from other replicas where the local one is damaged.
type redundantView struct {
	resource.SnapshotView
	elsewhere func(p []byte, off int64) error
}

func (v redundantView) ReadAt(p []byte, off int64) error {
	err := v.SnapshotView.ReadAt(p, off)
	if errors.Is(err, volume.ErrDamaged) && v.elsewhere(p, off) == nil {
		return nil
	}
	return err
}

// export streams the snapshot from a local replica.
func export(ctx context.Context, env *resource.Env, e exportPlan, to exportStream) error {
	view, err := openSnapshot(ctx, env, e)
	if err != nil {
		return err
	}
	defer view.Close()
	h := e.header()
	err = to.Send(&argonv1.ExportVolumeResponse{Part: &argonv1.ExportVolumeResponse_Header_{Header: &argonv1.ExportVolumeResponse_Header{
		Volume: h.VolumeName, Snapshot: h.Snapshot.Name, SizeBytes: uint64(h.Size),
	}}})
	if err != nil {
		return err
	}
	progress := resource.ThrottleProgress(func(g image.Progress) error {
		return to.Send(&argonv1.ExportVolumeResponse{Part: &argonv1.ExportVolumeResponse_Progress{Progress: &argonv1.Progress{
			Phase: g.Phase, DoneBytes: uint64(g.Done), TotalBytes: uint64(g.Total),
		}}})
	})
	switch e.format {
	case formatRaw:
		out := &rawSink{to: to}
		if err := stream.Walk(ctx, view, h.Size, 0, out, func(int64) {}); err != nil {
			return err
		}
		return out.skip(h.Size)
	case formatQCOW2:
		return exportQCOW2(ctx, env, view, h.Size, to, progress)
	}
	w, err := stream.NewWriter(dataWriter{to}, h)
	if err != nil {
		return err
	}
	report := func(done int64) { progress(image.Progress{Phase: "exporting", Done: done, Total: h.Size}) }
	if err := stream.Walk(ctx, view, h.Size, h.Base.Generation, w, report); err != nil {
		return err
	}
	return w.Close()
}

// exportQCOW2 builds the qcow2 file locally before sending it, because the format is not written
// sequentially.
func exportQCOW2(
	ctx context.Context, env *resource.Env, view resource.SnapshotView, size int64, to exportStream, progress func(image.Progress),
) error {
	report := func(done int64) { progress(image.Progress{Phase: "reading", Done: done, Total: size}) }
	fill := func(f *os.File) error { return stream.Walk(ctx, view, size, 0, fileSink{f}, report) }
	f, err := env.Images.QCOW2(ctx, size, fill, progress)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := io.CopyBuffer(dataWriter{to}, struct{ io.Reader }{f}, make([]byte, ExportChunkSize)); err != nil {
		return fmt.Errorf("send qcow2 file: %w", err)
	}
	return ctx.Err()
}

// dataWriter is an io.Writer that sends each write to the export stream as data messages.
type dataWriter struct{ to exportStream }

func (w dataWriter) Write(p []byte) (int, error) {
	for at := 0; at < len(p); at += ExportChunkSize {
		part := p[at:min(at+ExportChunkSize, len(p))]
		if err := w.to.Send(&argonv1.ExportVolumeResponse{Part: &argonv1.ExportVolumeResponse_Data{Data: part}}); err != nil {
			return at, err
		}
	}
	return len(p), nil
}

// rawSink sends a raw disk image sequentially.
type rawSink struct {
	to   exportStream
	next int64
}

func (r *rawSink) Data(off int64, p []byte) error {
	if err := r.skip(off); err != nil {
		return err
	}
	r.next += int64(len(p))
	_, err := dataWriter{r.to}.Write(p)
	return err
}

func (r *rawSink) Zeros(int64, int64) error { return nil }

// skip sends a run of zeros up to offset off.
func (r *rawSink) skip(off int64) error {
	n := off - r.next
	if n <= 0 {
		return nil
	}
	r.next = off
	return r.to.Send(&argonv1.ExportVolumeResponse{Part: &argonv1.ExportVolumeResponse_Zeros{Zeros: uint64(n)}})
}

// fileSink writes to an empty file that already has the final size.
type fileSink struct{ f *os.File }

func (s fileSink) Data(off int64, p []byte) error {
	_, err := s.f.WriteAt(p, off)
	return err
}

func (fileSink) Zeros(int64, int64) error { return nil }

// modifiedBetween reports whether a volume's data changed between two snapshots. It asks another
// server if this one does not have the data.
func modifiedBetween(ctx context.Context, env *resource.Env, volume, since, until string) (bool, error) {
	m := &argonv1.ExportVolumeRequest{Volume: volume, Snapshot: until, Since: since, Format: formatStream}
	what, err := planExport(ctx, env, m)
	if err != nil {
		return false, err
	}
	if slices.Contains(what.servers, env.ServerID) {
		view, err := openSnapshot(ctx, env, what)
		if err != nil {
			return false, err
		}
		defer view.Close()
		h := what.header()
		err = stream.Walk(ctx, view, h.Size, h.Base.Generation, changeDetector{}, func(int64) {})
		return errors.Is(err, errModified), ignoreError(err, errModified)
	}
	volumes, err := env.Peers.Volumes(what.servers[0])
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	there, err := volumes.ExportVolume(ctx, m)
	if err != nil {
		return false, err
	}
	defer there.Close()
	r, err := stream.NewReader(&resource.ChunkReader{Next: func() ([]byte, error) {
		if !there.Receive() {
			return nil, cmp.Or(there.Err(), io.EOF)
		}
		return there.Msg().GetData(), nil
	}})
	if err == nil {
		_, err = r.Next()
	}
	return err == nil, ignoreError(err, io.EOF)
}

var errModified = errors.New("volume was modified")

// changeDetector receives the extents that differ between two snapshots, and aborts the comparison
// at the first one.
type changeDetector struct{}

func (changeDetector) Data(int64, []byte) error { return errModified }
func (changeDetector) Zeros(_, n int64) error   { return errModified }

func ignoreError(err, expected error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}
