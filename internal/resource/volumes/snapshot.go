package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

const (
	// MaxSnapshots is the maximum number of snapshots per volume. Each snapshot makes reads
	// slightly more expensive. The limit is below what a replica supports, which is 100 snapshots
	// in 128 layers. Some of those layers may belong to removed snapshots that have not been
	// compacted yet.
	MaxSnapshots = 96
	// snapshotTimeout bounds how long a call waits for its snapshot.
	snapshotTimeout = 2 * time.Minute

	snapshotCreating = argonv1.SnapshotState_SNAPSHOT_STATE_CREATING
)

// Snapshots implements the operations on snapshots.
type Snapshots struct {
	Env *resource.Env
	// Freezer freezes guest file systems. All operations of a server must share it.
	Freezer *Freezer
}

func snapshotSubject(name string) resource.Object {
	return resource.Object{Kind: resource.KindSnapshot, Name: name}
}

func findSnapshot(st *catalog.State, volume, name string) (*catalogv1.Volume, *argonv1.Snapshot, error) {
	v, ok := resource.ByName(&st.Volumes, volume)
	if !ok {
		return nil, nil, resource.NotFound("volume", volume)
	}
	if s := snapshotOf(v, name); s != nil {
		return v, s, nil
	}
	return nil, nil, resource.Errorf(resource.ReasonNotFound, "%s has no snapshot %q", resource.Object{Kind: "volume", Name: volume}, name).
		Suggest(resource.Remedy(resource.ActionListSnapshots, "volume", volume))
}

// snapshotOf returns the snapshot of v with the given name, or nil if there is none.
func snapshotOf(v *catalogv1.Volume, name string) *argonv1.Snapshot {
	for _, s := range v.GetSnapshots() {
		if s.GetName() == name {
			return s
		}
	}
	return nil
}

// checkSnapshotUsable returns an error if s cannot be cloned or rolled back to.
func checkSnapshotUsable(v *catalogv1.Volume, s *argonv1.Snapshot) error {
	name := v.GetMeta().GetName() + "/" + s.GetName()
	switch {
	case v.GetRemoving():
		return resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", subject(v.GetMeta()))
	case v.GetRecovery() != nil:
		return resource.Errorf(resource.ReasonBusy, "%s %s", subject(v.GetMeta()), record.AwaitsRecovery).
			Suggest(resource.Remedy(resource.ActionShow, "volume", v.GetMeta().GetName()))
	case s.GetRemoving():
		return resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", snapshotSubject(name))
	case record.ForBackup(s): // A clone would keep it, outside the project's quota.
		return resource.Errorf(resource.ReasonInUse, "%s belongs to a backup: take another snapshot", snapshotSubject(name))
	case !record.Taken(s):
		return resource.Errorf(resource.ReasonBusy, "%s is still being taken: try again", snapshotSubject(name))
	}
	return nil
}

// targetVolumes returns the named volume, or all volumes of the named machine. If txn is not nil,
// the machine's record is added to txn, so that the machine's set of disks cannot change before the
// commit.
func targetVolumes(st *catalog.State, txn *catalog.Txn, volume, machine string) ([]*catalogv1.Volume, error) {
	if (volume == "") == (machine == "") {
		return nil, resource.Invalidf("specify either a volume or a machine")
	}
	if volume != "" {
		v, ok := resource.ByName(&st.Volumes, volume)
		if !ok {
			return nil, resource.NotFound("volume", volume)
		}
		return []*catalogv1.Volume{v}, CheckNotInternal(st, v, "snapshots")
	}
	m, ok := resource.ByName(&st.Machines, machine)
	if !ok {
		return nil, resource.NotFound("machine", machine)
	}
	var volumes []*catalogv1.Volume
	for _, id := range m.GetSpec().GetVolumeIds() {
		if v := st.Volumes.Get(id); v != nil {
			volumes = append(volumes, v)
		}
	}
	if len(volumes) == 0 {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s has no volumes", resource.Object{Kind: "machine", Name: machine})
	}
	if txn != nil {
		txn.Touch(m)
	}
	return volumes, nil
}

// CreateSnapshot records the request and waits until the primaries have taken the snapshot. The
// snapshot is taken even if the caller disconnects.
func (s Snapshots) CreateSnapshot(ctx context.Context, req *argonv1.CreateSnapshotRequest) (*argonv1.CreateSnapshotResponse, error) {
	if err := checkSnapshot(req); err != nil {
		return nil, err
	}
	set, err := takeSnapshots(ctx, s.Env, s.Freezer, req, nil)
	if err != nil {
		return nil, err
	}
	ids, st := set.ids, set.state
	res := &argonv1.CreateSnapshotResponse{Warnings: set.warnings}
	for _, id := range slices.Sorted(maps.Keys(ids)) {
		v := st.Volumes.Get(id)
		if found := record.Snapshot(v, ids[id]); found != nil {
			res.Snapshots = append(res.Snapshots, snapshotView(st, v, found))
		}
	}
	if len(res.GetSnapshots()) < len(ids) {
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "%s was removed while it was being taken",
			snapshotSubject(req.GetName()))
	}
	return res, nil
}

func checkSnapshot(m *argonv1.CreateSnapshotRequest) error {
	if err := resource.CheckName("snapshot", m.GetName()); err != nil {
		return err
	}
	if err := resource.CheckLabels(m.GetLabels()); err != nil {
		return resource.Invalidf("snapshot %s: %w", m.GetName(), err)
	}
	return nil
}

// requestSnapshots atomically records a pending snapshot for each volume in the request. It returns
// the snapshot IDs by volume ID. The last argument, if not nil, identifies a daemon process. The
// snapshots are then temporary and belong to that process.
func requestSnapshots(
	ctx context.Context, env *resource.Env, m *argonv1.CreateSnapshotRequest, run *argonv1.DaemonRun,
) (map[string]uint32, error) {
	var ids map[string]uint32
	err := env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		volumes, err := targetVolumes(st, txn, m.GetVolume(), m.GetMachine())
		if err != nil {
			return err
		}
		template := &argonv1.Snapshot{Name: m.GetName(), Created: timestamppb.New(env.Now()), Labels: m.GetLabels(), TemporaryFor: run}
		if m.GetMachine() != "" {
			template.Group, template.GroupSize = catalog.NewID(), uint32(len(volumes))
		}
		ids, err = PlanSnapshots(st, txn, volumes, template)
		return err
	})
	return ids, err
}

// PlanSnapshots requests a snapshot of each volume, with the name, group and owner in the template. It
// returns the snapshot IDs by volume ID.
func PlanSnapshots(
	st *catalog.State, txn *catalog.Txn, volumes []*catalogv1.Volume, template *argonv1.Snapshot,
) (map[string]uint32, error) {
	ids := map[string]uint32{}
	for _, v := range volumes {
		if err := CheckSnapshotPossible(st, v, template.GetName()); err != nil {
			return nil, err
		}
		v, s := proto.CloneOf(v), proto.CloneOf(template)
		s.Id, s.State, s.SizeBytes = max(v.GetNextSnapshotId(), 1), snapshotCreating, v.GetSizeBytes()
		s.Consistency = argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_CRASH
		v.Snapshots, v.NextSnapshotId = append(v.Snapshots, s), s.GetId()+1
		ids[v.GetMeta().GetId()] = s.GetId()
		txn.Put(v)
	}
	return ids, nil
}

// CheckSnapshotPossible returns an error if a primary could not take the snapshot now.
func CheckSnapshotPossible(st *catalog.State, v *catalogv1.Volume, name string) error {
	volume := v.GetMeta().GetName()
	if err := requireCapability(v, driver.Of(v).Snapshots, "snapshot "+name); err != nil {
		return err
	}
	if snapshotOf(v, name) != nil {
		return resource.Errorf(resource.ReasonExists, "%s already has a snapshot named %s: choose another name",
			subject(v.GetMeta()), name)
	}
	if err := checkAttachable(st, v, "snapshot "+name); err != nil {
		return err
	}
	switch {
	case v.GetRollbackTo() != 0:
		return resource.Errorf(resource.ReasonBusy,
			"%s: volume %s is being rolled back; wait for the rollback to finish", snapshotSubject(name), volume).
			Suggest(resource.Remedy(resource.ActionShow, "volume", volume))
	case len(v.GetSnapshots()) >= MaxSnapshots:
		return resource.Errorf(resource.ReasonTooMany, "%s has reached the limit of %d snapshots: remove some first",
			subject(v.GetMeta()), MaxSnapshots)
	}
	return nil
}

// checkAttachable returns an error if no server could attach the volume now, or if an import, a restore or
// a move keeps its primary from other work.
func checkAttachable(st *catalog.State, v *catalogv1.Volume, what string) error {
	health, advice := apiview.VolumeHealth(st, v)
	switch health {
	case argonv1.VolumeHealth_VOLUME_HEALTH_REMOVING:
		return resource.Errorf(resource.ReasonBeingRemoved, "%s: %s is being removed", what, subject(v.GetMeta()))
	case argonv1.VolumeHealth_VOLUME_HEALTH_UNAVAILABLE, argonv1.VolumeHealth_VOLUME_HEALTH_CREATING:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: %s is %s: %s", what,
			subject(v.GetMeta()), record.FormatEnum(health), advice.GetText()).
			Suggest(advice.GetRemedies()...)
	}
	if !ReplicasSettled(st, v) && v.GetEpoch() == 0 {
		return resource.Errorf(resource.ReasonBusy, "%s: %s is still being created: try again", what, subject(v.GetMeta()))
	}
	return cmp.Or(CheckImportComplete(v), checkRestored(v, what), checkNotMoving(v, what))
}

// AwaitSnapshots waits until none of the snapshots is pending.
func AwaitSnapshots(ctx context.Context, env *resource.Env, ids map[string]uint32, name string) (*catalog.State, error) {
	bounded, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()
	waits := ""
	st, err := env.Await(bounded, func(st *catalog.State) bool {
		for id, snapshot := range ids {
			if record.Snapshot(st.Volumes.Get(id), snapshot).GetState() == snapshotCreating {
				waits = st.Volumes.Get(id).GetMeta().GetName()
				return false
			}
		}
		return true
	})
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return nil, resource.Errorf(resource.ReasonUnavailable,
			"%s is pending and will be taken as soon as volume %s is available", snapshotSubject(name), waits).
			Suggest(resource.Remedy(resource.ActionShow, "volume", waits), resource.Remedy(resource.ActionRemove, "snapshot", name))
	}
	return st, err
}

func (s Snapshots) ListSnapshots(ctx context.Context, req *argonv1.ListSnapshotsRequest) (*argonv1.ListSnapshotsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	volumes := resource.ByNames(&st.Volumes, "")
	if m := req; m.GetVolume() != "" || m.GetMachine() != "" {
		of, err := targetVolumes(st, nil, m.GetVolume(), m.GetMachine())
		if err != nil {
			return nil, err
		}
		volumes = resource.FromSlice(of, func(v *catalogv1.Volume) string { return v.GetMeta().GetName() })
	}
	list, next, err := resource.Page(ctx, req, snapshotsOf(volumes), func(s volumeSnapshot) bool {
		return strings.HasPrefix(s.GetName(), req.GetNamePrefix()) && resource.HasLabels(s.GetLabels(), req.GetLabels())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ListSnapshotsResponse{
		Snapshots: resource.MapViews(st, list, func(st *catalog.State, s volumeSnapshot) *argonv1.SnapshotView {
			return snapshotView(st, s.volume, s.Snapshot)
		}),
		NextPageToken: next,
	}, nil
}

type volumeSnapshot struct {
	*argonv1.Snapshot
	volume *catalogv1.Volume
}

// snapshotsOf converts a paginated iterator over volumes into a paginated iterator over their
// snapshots.
func snapshotsOf(volumes func(string) iter.Seq2[string, *catalogv1.Volume]) func(string) iter.Seq2[string, volumeSnapshot] {
	return func(from string) iter.Seq2[string, volumeSnapshot] {
		first, _, _ := strings.Cut(from, "\x00")
		return func(yield func(string, volumeSnapshot) bool) {
			for name, v := range volumes(first) {
				for _, s := range v.GetSnapshots() {
					if !yield(fmt.Sprintf("%s\x00%010d", name, s.GetId()), volumeSnapshot{s, v}) {
						return
					}
				}
			}
		}
	}
}

func (s Snapshots) GetSnapshot(ctx context.Context, req *argonv1.GetSnapshotRequest) (*argonv1.GetSnapshotResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	v, found, err := findSnapshot(st, req.GetVolume(), req.GetName())
	if err != nil {
		return nil, err
	}
	return &argonv1.GetSnapshotResponse{Snapshot: snapshotView(st, v, found)}, nil
}

func snapshotView(st *catalog.State, v *catalogv1.Volume, s *argonv1.Snapshot) *argonv1.SnapshotView {
	view := &argonv1.SnapshotView{
		Snapshot: s, Volume: v.GetMeta().GetName(),
		Clones: resource.NamesOf(lineage.Clones(st, v.GetMeta().GetId(), s.GetId())),
	}
	for _, id := range record.SnapshotServers(v, s) {
		view.Servers = append(view.Servers, resource.ServerName(st, id))
	}
	return view
}

// RemoveSnapshot deletes the snapshot from the volume record, after which the replicas reclaim its
// space. It fails if the snapshot has clones, unless the request flattens them first.
func (s Snapshots) RemoveSnapshot(ctx context.Context, req *argonv1.RemoveSnapshotRequest) (*argonv1.RemoveSnapshotResponse, error) {
	res := &argonv1.RemoveSnapshotResponse{}
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		res.WaitsFor = nil
		volumes, err := volumesWithSnapshot(st, txn, req.GetVolume(), req.GetMachine(), req.GetName())
		if err != nil {
			return err
		}
		d := Drafts{}
		var losses []string
		for _, v := range volumes {
			losses = append(losses, snapshotLosses(st, v, snapshotOf(v, req.GetName()))...)
			waits, err := planSnapshotRemoval(st, d, v, req.GetName(), req.GetFlatten())
			if err != nil {
				return err
			}
			res.WaitsFor = append(res.WaitsFor, waits...)
		}
		d.Put(txn)
		return resource.CheckLosses(snapshotSubject(req.GetName()), req, losses)
	})
	return res, err
}

// volumesWithSnapshot is like targetVolumes, but omits a machine's volumes that do not have the
// snapshot.
func volumesWithSnapshot(st *catalog.State, txn *catalog.Txn, volume, machine, name string) ([]*catalogv1.Volume, error) {
	volumes, err := targetVolumes(st, txn, volume, machine)
	if err != nil {
		return nil, err
	}
	if volume != "" {
		_, _, err := findSnapshot(st, volume, name)
		return volumes, err
	}
	volumes = slices.DeleteFunc(volumes, func(v *catalogv1.Volume) bool { return snapshotOf(v, name) == nil })
	if len(volumes) == 0 {
		return nil, resource.Errorf(resource.ReasonNotFound, "%s has no snapshot %q",
			resource.Object{Kind: "machine", Name: machine}, name).
			Suggest(resource.Remedy(resource.ActionListSnapshots, "machine", machine))
	}
	return volumes, nil
}

func planSnapshotRemoval(st *catalog.State, d Drafts, v *catalogv1.Volume, name string, detach bool) (waits []string, err error) {
	full := v.GetMeta().GetName() + "/" + name
	s := snapshotOf(v, name)
	if v.GetRollbackTo() == s.GetId() {
		return nil, resource.Errorf(resource.ReasonBusy,
			"%s is the target of a rollback in progress: wait for the rollback to finish", snapshotSubject(full))
	}
	clones := lineage.Clones(st, v.GetMeta().GetId(), s.GetId())
	switch {
	case len(clones) == 0:
		next := d.of(v)
		next.Snapshots = slices.DeleteFunc(next.Snapshots, func(o *argonv1.Snapshot) bool { return o.GetId() == s.GetId() })
	case !detach:
		return nil, resource.Errorf(resource.ReasonInUse,
			"%s based on %s: remove the clones first, or flatten them with --flatten",
			lineage.DescribeClones(clones), snapshotSubject(full))
	default:
		record.Snapshot(d.of(v), s.GetId()).Removing = true
		d.Flatten(clones)
	}
	return resource.NamesOf(clones), nil
}

// Drafts holds modified volume records by ID, so that a transaction writes each record once even if
// several steps change it.
type Drafts map[string]*catalogv1.Volume

func (d Drafts) of(v *catalogv1.Volume) *catalogv1.Volume {
	id := v.GetMeta().GetId()
	if d[id] == nil {
		d[id] = proto.CloneOf(v)
	}
	return d[id]
}

// Flatten marks the volumes for flattening, so that each copies the data that it still reads from
// its base.
func (d Drafts) Flatten(volumes []*catalogv1.Volume) {
	for _, v := range volumes {
		d.of(v).Base.Flattening = true
	}
}

func (d Drafts) Put(txn *catalog.Txn) {
	for _, v := range d {
		txn.Put(v)
	}
}

// RollBack records a rollback request. The primary serves no I/O until it has completed the
// rollback. If the volume is not attached, an agent attaches it for that purpose.
func (s Snapshots) RollBack(ctx context.Context, req *argonv1.RollBackRequest) (*argonv1.RollBackResponse, error) {
	var ids []string
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		ids = nil
		volumes, err := targetVolumes(st, txn, req.GetVolume(), req.GetMachine())
		if err != nil {
			return err
		}
		for _, v := range volumes {
			has := func(v *catalogv1.Volume) bool { return snapshotOf(v, req.GetName()) != nil }
			if !has(v) && slices.ContainsFunc(volumes, has) {
				return resource.Errorf(resource.ReasonNotFound,
					"volume %s has no snapshot %q: detach it from machine %s, or roll back the other volumes one by one",
					v.GetMeta().GetName(), req.GetName(), req.GetMachine())
			}
			if err := planRollback(ctx, s.Env, st, txn, v, req.GetName()); err != nil {
				return err
			}
			ids = append(ids, v.GetMeta().GetId())
		}
		// Prevent the machine from starting between the check and the commit.
		if owner := MachineUsing(st, volumes[0]); owner != nil && req.GetMachine() == "" {
			txn.Touch(owner)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	res := &argonv1.RollBackResponse{}
	for _, id := range ids {
		if v := st.Volumes.Get(id); v != nil {
			s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "volume", id, v.GetMeta().GetName(),
				"volume-rollback", "rolled back to snapshot "+req.GetName())
			res.Volumes = append(res.Volumes, apiview.Volume(st, v))
		}
	}
	return res, nil
}

func planRollback(ctx context.Context, env *resource.Env, st *catalog.State, txn *catalog.Txn, v *catalogv1.Volume, name string) error {
	_, s, err := findSnapshot(st, v.GetMeta().GetName(), name)
	if err != nil {
		return err
	}
	what := "roll back to snapshot " + name
	if err := cmp.Or(checkSnapshotUsable(v, s), CheckIdle(st, v, what), checkAttachable(st, v, what)); err != nil {
		return err
	}
	if s.GetTemporaryFor() != nil { // The rollback would keep its owner from removing it.
		return resource.Errorf(resource.ReasonInUse, "%s: the snapshot is temporary: take another snapshot", what)
	}
	if to := v.GetRollbackTo(); to != 0 {
		return resource.Errorf(resource.ReasonBusy,
			"%s: %s is already being rolled back to snapshot %s: wait for the rollback to finish",
			what, subject(v.GetMeta()), record.Snapshot(v, to).GetName())
	}
	for _, o := range v.GetSnapshots() {
		if !record.Taken(o) {
			return resource.Errorf(resource.ReasonBusy, "%s: %s of volume %s is being taken: wait for it to finish",
				what, snapshotSubject(o.GetName()), v.GetMeta().GetName())
		}
	}
	v = proto.CloneOf(v)
	v.RollbackTo = s.GetId()
	env.SetChangedBy(ctx, st, v.GetMeta())
	txn.Put(v)
	return nil
}
