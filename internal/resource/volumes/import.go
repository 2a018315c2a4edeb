package volumes

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/stream"
)

// labelOrigin is the label of an imported snapshot that identifies the snapshot from which it was exported.
const labelOrigin = "argon/origin"

type importVolumeStream = resource.Stream[argonv1.ImportVolumeRequest, argonv1.ImportVolumeResponse]

// ImportVolume creates a volume from uploaded data, or updates one from an incremental stream. The
// whole upload is received and verified before anything is changed, so a corrupt or truncated
// stream leaves nothing behind.
func (s Service) ImportVolume(ctx context.Context, from importVolumeStream) error {
	first, err := from.Receive()
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	header := first.GetHeader()
	if header == nil {
		return resource.Invalidf("an import must start with the volume header")
	}
	if err := resource.CheckName("volume", header.GetName()); err != nil {
		return err
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	if st.Servers.Get(s.Env.ServerID).GetWitness() {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s is a witness and stores no data: import on another server",
			resource.Object{Kind: "server", Name: resource.ServerName(st, s.Env.ServerID)})
	}
	end, err := s.Env.BeginImport(ctx)
	if err != nil {
		return err
	}
	defer end()
	i := &importer{Env: s.Env, freezer: s.Freezer, header: header, progress: resource.ThrottleProgress(func(g image.Progress) error {
		return from.Send(&argonv1.ImportVolumeResponse{
			Progress: &argonv1.Progress{Phase: g.Phase, DoneBytes: uint64(g.Done), TotalBytes: uint64(g.Total)},
		})
	})}
	upload := resource.UploadReader[argonv1.ImportVolumeRequest_Header, *argonv1.ImportVolumeRequest](from.Receive)
	data := bufio.NewReaderSize(upload, 64<<10)
	head, err := data.Peek(8)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	var v *catalogv1.Volume
	if header.GetFormat() == formatStream || header.GetFormat() == "" && stream.HasMagic(head) {
		v, err = i.importStream(ctx, data)
	} else {
		v, err = i.importImage(ctx, data)
	}
	if err != nil {
		return resource.PrefixError("volume "+header.GetName(), err)
	}
	if st, err = s.Env.CurrentState(ctx); err != nil {
		return err
	}
	res := &argonv1.ImportVolumeResponse{Volume: apiview.Volume(st, v)}
	if now := st.Volumes.Get(v.GetMeta().GetId()); now != nil {
		res.Volume, res.Warnings = apiview.Volume(st, now), MissingReplicaWarnings(st, now)
	}
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "volume", v.GetMeta().GetId(), header.GetName(), "volume-imported", i.summary)
	return from.Send(res)
}

type importer struct {
	*resource.Env
	freezer  *Freezer
	header   *argonv1.ImportVolumeRequest_Header
	progress func(image.Progress)
	// summary describes the import for the event log.
	summary string
}

// importImage creates a volume from a disk image.
func (i *importer) importImage(ctx context.Context, data io.Reader) (*catalogv1.Volume, error) {
	if err := i.checkNameAvailable(ctx); err != nil {
		return nil, err
	}
	given, err := i.Images.Receive(ctx, image.Request{
		Data: data, Format: image.Format(i.header.GetFormat()), Size: int64(i.header.GetSizeBytes()),
	}, i.progress)
	if err != nil {
		return nil, err
	}
	defer given.Close()
	disks := given.Disks()
	if len(disks) != 1 {
		return nil, resource.Invalidf("file contains %d disks (want exactly 1)", len(disks))
	}
	i.summary = "imported from a " + string(given.Format) + " file"
	size := RoundUpMiB(uint64(disks[0]))
	return i.createAndFill(ctx, size, func(ctx context.Context, c resource.Connection) error {
		return given.WriteDisk(ctx, 0, c.URI(), i.progress)
	})
}

func (i *importer) checkNameAvailable(ctx context.Context) error {
	st, err := i.CurrentState(ctx)
	if err != nil {
		return err
	}
	if _, ok := resource.ByName(&st.Volumes, i.header.GetName()); ok {
		return resource.Errorf(resource.ReasonExists,
			"already exists: choose another name (an existing volume accepts only an incremental stream based on its newest snapshot)")
	}
	return nil
}

// createAndFill creates a volume and calls write to fill it. Nothing else can use the volume until
// write has returned. On failure, the volume is removed.
func (i *importer) createAndFill(
	ctx context.Context, size uint64, write func(context.Context, resource.Connection) error,
) (*catalogv1.Volume, error) {
	run, err := CurrentDaemonRun(ctx, i.Env)
	if err != nil {
		return nil, err
	}
	var v *catalogv1.Volume
	err = i.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		v, err = PlanCreate(i.Env, st, txn, CreateOptions{
			Name: i.header.GetName(), Size: size, Replicas: i.header.GetReplicas(),
			Storage: i.header.GetStorage(), Untrusted: true, TemporaryFor: run,
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	id := v.GetMeta().GetId()
	_, err = i.Await(ctx, func(st *catalog.State) bool {
		return st.Volumes.Get(id) == nil || ReplicasSettled(st, st.Volumes.Get(id))
	})
	if err == nil {
		err = whileWritable(ctx, i.Env, v.GetMeta(), write)
	}
	if err == nil {
		v, err = i.Store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
			if v.GetRemoving() {
				return resource.Errorf(resource.ReasonBeingRemoved, "the volume was removed during the import")
			}
			v.TemporaryFor = nil
			return nil
		})
	}
	if err != nil {
		return nil, errors.Join(err, i.removePartial(ctx, id))
	}
	return v, nil
}

// removePartial removes a volume whose import failed.
func (i *importer) removePartial(ctx context.Context, id string) error {
	err := i.CleanUp(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if v := st.Volumes.Get(id); v != nil && !v.GetRemoving() {
			return PlanRemove(st, txn, v)
		}
		return nil
	})
	if err != nil {
		return resource.WithRemedies(fmt.Errorf("remove the partially imported volume: %w", err),
			resource.Remedy(resource.ActionRemove, "volume", i.header.GetName()))
	}
	return nil
}

// importStream receives and verifies a whole stream, and then applies it.
func (i *importer) importStream(ctx context.Context, data io.Reader) (*catalogv1.Volume, error) {
	spool, err := i.Images.Spool()
	if err != nil {
		return nil, err
	}
	defer spool.Close()
	h, err := stream.Verify(&spoolReader{ctx: ctx, from: data, to: spool, total: int64(i.header.GetSizeBytes()), progress: i.progress})
	if err != nil {
		if errors.Is(err, stream.ErrDamaged) || errors.Is(err, stream.ErrUnknown) {
			return nil, resource.Invalidf("%w; nothing was changed", err)
		}
		return nil, fmt.Errorf("receive stream: %w", err)
	}
	if err := resource.CheckName("snapshot", h.Snapshot.Name); err != nil {
		return nil, err
	}
	apply := func(ctx context.Context, c resource.Connection) error { return i.apply(ctx, spool, c) }
	if !h.Whole() {
		return i.applyIncremental(ctx, h, apply)
	}
	if err := i.checkNameAvailable(ctx); err != nil {
		return nil, err
	}
	i.summary = fmt.Sprintf("imported from a stream of snapshot %s/%s", h.VolumeName, h.Snapshot.Name)
	v, err := i.createAndFill(ctx, RoundUpMiB(uint64(h.Size)), apply)
	if err != nil {
		return nil, err
	}
	return v, i.createBaseSnapshot(resource.Pin(ctx, catalog.KindVolume, v.GetMeta()), h)
}

// createBaseSnapshot snapshots the imported data as the base for a later incremental stream.
func (i *importer) createBaseSnapshot(ctx context.Context, h stream.Header) error {
	ids, err := requestSnapshots(ctx, i.Env, &argonv1.CreateSnapshotRequest{
		Volume: i.header.GetName(), Name: h.Snapshot.Name, Labels: map[string]string{labelOrigin: originLabel(h.VolumeID, h.Snapshot)},
	}, nil)
	if err == nil {
		_, err = AwaitSnapshots(ctx, i.Env, ids, h.Snapshot.Name)
	}
	if err != nil {
		return fmt.Errorf("imported, but failed to create the base snapshot for later incremental streams: %w", err)
	}
	return nil
}

// originLabel returns a globally unique identifier for a snapshot.
func originLabel(volumeID string, p stream.Point) string {
	return volumeID + "/" + strconv.FormatUint(uint64(p.ID), 10) + "/" + strconv.FormatUint(p.Generation, 10)
}

// isOrigin reports whether s is the snapshot that a stream refers to, or an imported copy of it.
func isOrigin(v *catalogv1.Volume, s *argonv1.Snapshot, volumeID string, p stream.Point) bool {
	return s.GetLabels()[labelOrigin] == originLabel(volumeID, p) ||
		v.GetMeta().GetId() == volumeID && s.GetId() == p.ID && s.GetGeneration() == p.Generation
}

// applyIncremental applies an incremental stream. The stream's base must be the volume's newest
// snapshot, and the volume must be unmodified since then.
func (i *importer) applyIncremental(
	ctx context.Context, h stream.Header, apply func(context.Context, resource.Connection) error,
) (*catalogv1.Volume, error) {
	name := i.header.GetName()
	baseName := resource.SnapshotOf(resource.Object{Kind: catalog.KindVolume, Name: name}, h.Base.Name)
	ctx = resource.Pin(ctx, baseName.Kind, &argonv1.Meta{Name: baseName.Name})
	st, err := i.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	v, ok := resource.ByName(&st.Volumes, name)
	if !ok {
		return nil, resource.Errorf(resource.ReasonUnsuitable,
			"incremental stream is based on %s: import that snapshot first", snapshotSubject(h.VolumeName+"/"+h.Base.Name))
	}
	ctx = resource.Pin(ctx, catalog.KindVolume, v.GetMeta())
	if !driver.Satisfies(v, i.header.GetStorage()) {
		return nil, resource.Invalidf("an incremental stream cannot change the store or the placement of an existing volume")
	}
	base, err := incrementalBase(st, v, h)
	if err != nil {
		return nil, err
	}
	if want := RoundUpMiB(uint64(h.Size)); want > v.GetSizeBytes() {
		i.progress(image.Progress{Phase: "growing"})
		if err := i.grow(ctx, v, want); err != nil {
			return nil, err
		}
	}
	id := v.GetMeta().GetId()
	started := false
	err = whileWritable(ctx, i.Env, v.GetMeta(), func(ctx context.Context, c resource.Connection) error {
		if err := i.checkUnmodified(ctx, base); err != nil {
			return err
		}
		started = true
		return apply(ctx, c)
	})
	if err != nil {
		if started {
			err = errors.Join(err, i.rollBack(ctx, id, base))
		}
		return nil, err
	}
	i.summary = fmt.Sprintf("updated from snapshot %s to %s by an incremental stream", base.GetName(), h.Snapshot.Name)
	return v, i.createBaseSnapshot(ctx, h)
}

// incrementalBase checks that an incremental stream can be applied to the volume, and returns its
// base snapshot.
func incrementalBase(st *catalog.State, v *catalogv1.Volume, h stream.Header) (*argonv1.Snapshot, error) {
	if err := cmp.Or(CheckIdle(st, v, "importing"), checkAttachable(st, v, "importing")); err != nil {
		return nil, err
	}
	var newest *argonv1.Snapshot
	if n := len(v.GetSnapshots()); n > 0 {
		newest = v.GetSnapshots()[n-1]
	}
	switch {
	case newest == nil || !isOrigin(v, newest, h.VolumeID, h.Base):
		return nil, resource.Errorf(resource.ReasonUnsuitable,
			"incremental stream is based on %s, which is not the volume's newest snapshot",
			snapshotSubject(h.VolumeName+"/"+h.Base.Name))
	case !record.Taken(newest) || newest.GetRemoving():
		return nil, resource.Errorf(resource.ReasonBusy, "%s is still being taken or removed: try again",
			snapshotSubject(newest.GetName()))
	case snapshotOf(v, h.Snapshot.Name) != nil:
		return nil, resource.Errorf(resource.ReasonExists, "%s already exists", snapshotSubject(h.Snapshot.Name))
	}
	return newest, nil
}

// CheckImportComplete returns an error if the volume's import is in progress or was interrupted.
func CheckImportComplete(v *catalogv1.Volume) error {
	if v.GetTemporaryFor() != nil {
		return resource.Errorf(resource.ReasonBusy,
			"%s is still being imported; if the import was interrupted, remove the volume", subject(v.GetMeta()))
	}
	return nil
}

func (i *importer) grow(ctx context.Context, v *catalogv1.Volume, size uint64) error {
	id, err := changeVolume(ctx, i.Env, resource.AnyRevision(v.GetMeta().GetName()), func(_ *catalog.State, v *catalogv1.Volume) error {
		v.DesiredSizeBytes = max(v.GetDesiredSizeBytes(), size)
		return nil
	})
	if err != nil {
		return err
	}
	_, err = i.Await(ctx, func(st *catalog.State) bool {
		return st.Volumes.Get(id) == nil || st.Volumes.Get(id).GetSizeBytes() >= size
	})
	return err
}

// checkUnmodified returns an error if the volume has been modified since the given base snapshot
// was taken.
func (i *importer) checkUnmodified(ctx context.Context, base *argonv1.Snapshot) error {
	name := i.header.GetName()
	now, remove, err := TemporarySnapshot(ctx, i.Env, i.freezer, name, "", "import")
	if err != nil {
		return err
	}
	defer remove()
	differs, err := modifiedBetween(ctx, i.Env, name, base.GetName(), now)
	if err != nil {
		return err
	}
	if differs {
		return resource.Errorf(resource.ReasonUnsuitable,
			"the volume was modified after %s, and must be rolled back before the import", snapshotSubject(base.GetName())).
			Suggest(resource.RemedyWith(resource.ActionRollBack, "volume", name, base.GetName()))
	}
	return nil
}

// rollBack undoes a partially applied stream.
func (i *importer) rollBack(ctx context.Context, id string, base *argonv1.Snapshot) error {
	err := i.CleanUp(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if v := proto.CloneOf(st.Volumes.Get(id)); v != nil {
			v.RollbackTo = base.GetId()
			txn.Put(v)
		}
		return nil
	})
	if err != nil {
		return resource.WithRemedies(fmt.Errorf("roll back the partially applied stream: %w", err),
			resource.RemedyWith(resource.ActionRollBack, "volume", i.header.GetName(), base.GetName()))
	}
	return nil
}

// apply writes a verified stream to the volume.
func (i *importer) apply(ctx context.Context, spool *image.Spool, c resource.Connection) error {
	if _, err := spool.Seek(0, io.SeekStart); err != nil {
		return fmt.Errorf("rewind the temporary file that holds the upload: %w", err)
	}
	r, err := stream.NewReader(spool)
	if err != nil {
		return err
	}
	w := newDeviceWriter(c.Device())
	for {
		rec, err := r.Next()
		if errors.Is(err, io.EOF) {
			return w.finish()
		}
		if err == nil {
			err = ctx.Err()
		}
		if err == nil {
			err = w.put(rec)
		}
		if err != nil {
			return errors.Join(err, w.wait())
		}
		i.progress(image.Progress{Phase: "applying", Done: rec.Off + rec.Len, Total: r.Header().Size})
	}
}

// spoolReader copies the data that it reads to a spool file and reports progress.
type spoolReader struct {
	ctx      context.Context
	from     io.Reader
	to       io.Writer
	done     int64
	total    int64
	progress func(image.Progress)
}

func (s *spoolReader) Read(p []byte) (int, error) {
	if err := s.ctx.Err(); err != nil {
		return 0, err
	}
	n, err := s.from.Read(p)
	if n > 0 {
		if _, werr := s.to.Write(p[:n]); werr != nil {
			return 0, fmt.Errorf("write the upload to a temporary file: %w", werr)
		}
		s.done += int64(n)
		s.progress(image.Progress{Phase: "receiving", Done: s.done, Total: s.total})
	}
	return n, err
}
