package volumeops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/apiview"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// CreateTimeout bounds how long CreateVolume waits for replicas to be made.
const CreateTimeout = 10 * time.Minute

// Volumes implements the operations on volumes and their replicas.
type Volumes struct {
	Parts *ops.Parts
	// Freezer freezes guest file systems. All operations of a server must share it.
	Freezer *Freezer
}

func (s Volumes) CreateVolume(ctx context.Context, req *argonv1.CreateVolumeRequest) (*argonv1.CreateVolumeResponse, error) {
	meta := &argonv1.Meta{Name: req.GetName()}
	if err := cmp.Or(ops.CheckName("volume", req.GetName()), ops.SetLabels("volume", meta, req.GetLabels(), nil)); err != nil {
		return nil, err
	}
	err := s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		_, err := PlanCreate(s.Parts, st, txn, CreateOptions{
			Name: req.GetName(), Size: req.GetSizeBytes(), Replicas: req.GetReplicas(),
			Image: req.GetImage(), Parent: req.GetSnapshotVolume(), Snapshot: req.GetSnapshot(), trust: req.GetTrust(),
			Store: req.GetStore(), on: req.GetOn(), labels: meta.GetLabels(), Storage: req.GetStorage(),
			protected: req.GetDeletionProtection(),
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	bounded, cancel := context.WithTimeout(ctx, CreateTimeout)
	defer cancel()
	st, err := s.Parts.Await(bounded, func(st *catalog.State) bool {
		v, ok := ops.ByName(&st.Volumes, req.GetName())
		return !ok || ReplicasSettled(st, v)
	})
	if err != nil && (st == nil || ctx.Err() != nil) {
		return nil, err
	}
	v, ok := ops.ByName(&st.Volumes, req.GetName())
	if !ok {
		return nil, ops.Errorf(ops.ReasonBeingRemoved, "%s was removed while it was made", ops.Resource{Kind: "volume", Name: req.GetName()})
	}
	return &argonv1.CreateVolumeResponse{Volume: apiview.Volume(st, v), Warnings: MissingReplicaWarnings(st, v)}, nil
}

// CreateOptions is what a volume is asked to be.
type CreateOptions struct {
	Name     string
	Size     uint64
	Replicas uint32
	// Image, or parent and snapshot: what it is to be a clone of.
	Image            string
	Parent, Snapshot string
	labels           map[string]string
	// trust is the operator's consent to mount the clone for containers. untrusted means that an
	// import or a machine is about to write to the volume.
	trust, Untrusted bool
	protected        bool
	// Flatten has a clone copy its base in the background.
	Flatten bool
	// TemporaryFor is set for a volume that an import fills.
	TemporaryFor *argonv1.DaemonRun
	// Machine is the id of the one that it is made with, and goes with.
	Machine string
	Store   argonv1.VolumeStore
	on      string           // the server that keeps a local one; empty: any
	Medium  argonv1.Medium   // a clone of a snapshot is what its parent is
	Storage *argonv1.Storage // as well, in what this does not say
}

// PlanCreate puts a new volume into a transaction, with its replicas placed as
// far as there are servers for them.
func PlanCreate(p *ops.Parts, st *catalog.State, txn *catalog.Txn, want CreateOptions) (*argonv1.Volume, error) {
	if old, ok := ops.ByName(&st.Volumes, want.Name); ok {
		if want.Machine != "" {
			return nil, NameConflict(st, old)
		}
		return nil, ops.AlreadyExists("volume", want.Name)
	}
	never, err := checkStore(st, &want)
	if err != nil {
		return nil, err
	}
	from, err := baseOf(st, txn, want)
	if err != nil {
		return nil, err
	}
	size, err := checkVolumeSize(want.Name, want.Size, from)
	if err != nil {
		return nil, err
	}
	replicas, err := CheckReplicas(want.Name, want.Replicas)
	if err != nil {
		return nil, err
	}
	v := &argonv1.Volume{
		Meta:            &argonv1.Meta{Id: catalog.NewID(), Name: want.Name, Labels: want.labels, DeletionProtection: want.protected},
		SizeBytes:       size,
		DesiredReplicas: replicas,
		ImageId:         from.base.GetImageId(),
		Base:            from.base,
		NextReplicaId:   1,
		OwnerMachineId:  want.Machine,
		Store:           want.Store,
		Medium:          want.Medium,
		TemporaryFor:    want.TemporaryFor,
	}
	if want.Flatten {
		v.Base.Flattening = true
	}
	if v.Trust, err = initialTrust(st, want); err != nil {
		return nil, err
	}
	if want.Medium == argonv1.Medium_MEDIUM_FLOPPY {
		v.FloppyBytes = from.size
	}
	if parent, ok := ops.ByName(&st.Volumes, want.Parent); ok {
		v.Medium, v.FloppyBytes, v.Storage = parent.GetMedium(), parent.GetFloppyBytes(), parent.GetStorage()
	}
	if proto.Size(want.Storage) > 0 {
		both := &argonv1.Storage{}
		proto.Merge(both, v.GetStorage())
		proto.Merge(both, want.Storage)
		if err := SetStorage(st, v, both); err != nil {
			return nil, err
		}
	}
	return v, placeVolume(p, st, txn, v, never)
}

// placeVolume gives a new volume its first replicas. Those of a clone begin where its snapshot is, and move from there.
func placeVolume(p *ops.Parts, st *catalog.State, txn *catalog.Txn, v *argonv1.Volume, never []string) error {
	want := placement.More(st, v, int(v.GetDesiredReplicas()))
	if want.Never, want.OnlyMain = never, !driver.Of(v).DataDisks; record.OnlyInParent(v) {
		want.OnlyNear, want.Storage = true, nil
	}
	servers, err := p.Ledgers.Of(st).PlaceReplicas(want)
	if len(servers) == 0 {
		return ops.Errorf(ops.ReasonNoCapacity, "%s: %w", ops.Resource{Kind: "volume", Name: v.GetMeta().GetName()}, err)
	}
	for _, id := range servers {
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: v.NextReplicaId, ServerId: id, State: argonv1.ReplicaState_REPLICA_STATE_CREATING, Since: timestamppb.New(p.Now()),
		})
		v.NextReplicaId++
	}
	txn.Create(v)
	return nil
}

// checkStore refuses what a volume's store can't do, and fills in what was left open. It
// returns the servers that must not keep the volume.
func checkStore(st *catalog.State, want *CreateOptions) (never []string, err error) {
	caps, known := driver.Lookup(want.Store)
	switch {
	case !known:
		return nil, ops.Invalidf("volume %s: there is no store %s", want.Name, want.Store)
	case caps.Replication && want.on != "":
		return nil, ops.Invalidf("volume %s: only a local volume is made on a server that is named: the cluster chooses those for replicas", want.Name)
	case !caps.Replication && want.Replicas > 1:
		return nil, ops.Invalidf("volume %s: a local volume is on one server: leave --replicas out, or leave --store local out", want.Name)
	case !caps.Clones && (want.Image != "" || want.Snapshot != ""):
		return nil, ops.Invalidf("volume %s: a local volume begins empty: leave the image or the snapshot out, or --store local", want.Name)
	case caps.Replication:
		return nil, nil
	}
	want.Replicas = 1
	if want.on == "" {
		return nil, nil
	}
	home, ok := ops.ByName(&st.Servers, want.on)
	switch {
	case !ok:
		return nil, ops.NotFound("server", want.on)
	case !placement.Keeps(st, home.GetMeta().GetId()):
		return nil, ops.Errorf(ops.ReasonUnsuitable, "volume %s: %s is down, drained or a witness, and takes no volumes", want.Name, ops.Resource{Kind: "server", Name: want.on})
	}
	for id := range st.Servers.All() {
		if id != home.GetMeta().GetId() {
			never = append(never, id)
		}
	}
	return never, nil
}

// requireCapability returns an error for the operation what unless the volume's store supports it.
func requireCapability(v *argonv1.Volume, supported bool, what string) error {
	if !supported {
		return ops.Errorf(ops.ReasonUnsuitable, "%s: %s is local: a file on one server, without other replicas and without snapshots", what, ops.Resource{Kind: "volume", Name: v.GetMeta().GetName()})
	}
	return nil
}

// NameConflict says what to do about a volume whose name a machine's disk would get.
func NameConflict(st *catalog.State, v *argonv1.Volume) error {
	name := v.GetMeta().GetName()
	detail := &argonv1.ErrorDetail{Reason: ops.ReasonExists, Kind: "volume", Name: name}
	if m := MachineUsing(st, v); m != nil {
		return ops.NewError(detail, fmt.Errorf("volume %q exists already, as a disk of %s: choose another name", name, DescribeOwner(m)))
	}
	return ops.NewError(detail, fmt.Errorf("volume %q already exists and is not attached to a machine; use it with --volume %s, choose another name, or remove it", name, name)).
		Suggest(ops.Remedy(ops.ActionRemove, "volume", name))
}

// origin is what a volume is made from.
type origin struct {
	base *argonv1.Base
	// what names it, and size is how much it has; both empty if there is none.
	what string
	size uint64
}

// baseOf finds what a new volume is to be a clone of. It also goes into the
// transaction, so that it can't be removed in between.
func baseOf(st *catalog.State, txn *catalog.Txn, want CreateOptions) (origin, error) {
	switch {
	case want.Image != "" && want.Snapshot != "":
		return origin{}, ops.Invalidf("volume %s: give either an image or a snapshot", want.Name)
	case (want.Parent == "") != (want.Snapshot == ""):
		return origin{}, ops.Invalidf("volume %s: a snapshot is named with its volume: VOLUME/SNAPSHOT", want.Name)
	case want.Image != "":
		i, ok := ops.ByName(&st.Images, want.Image)
		if !ok {
			return origin{}, ops.NotFound("image", want.Image)
		}
		if i.GetRemoving() {
			return origin{}, ops.Errorf(ops.ReasonBeingRemoved, "%s: image %s is being removed", ops.Resource{Kind: "volume", Name: want.Name}, want.Image)
		}
		if i.GetSourceFormat() == string(image.App) {
			return origin{}, ops.Errorf(ops.ReasonUnsuitable, "%s: image %s is an app image, not a disk image", ops.Resource{Kind: "volume", Name: want.Name}, want.Image).
				Suggest(ops.Remedy(ops.ActionRunAppImage, "app", ""), ops.Remedy(ops.ActionRunAppImage, "machine", ""))
		}
		if size := i.GetSizeBytes(); want.Medium == argonv1.Medium_MEDIUM_FLOPPY && (size > maxFloppy || size%512 != 0) {
			return origin{}, ops.Errorf(ops.ReasonUnsuitable, "%s: image %s has %s, and is no floppy: those have up to 2,880 KiB, in whole sectors", ops.Resource{Kind: "volume", Name: want.Name}, want.Image, humanize.IBytes(size))
		}
		if isCD := i.GetSourceFormat() == string(image.ISO); isCD != (want.Medium == argonv1.Medium_MEDIUM_CD) {
			if isCD {
				return origin{}, ops.Errorf(ops.ReasonUnsuitable, "%s: image %s is a CD, and no disk: put it into a drive with --cdrom %s", ops.Resource{Kind: "volume", Name: want.Name}, want.Image, want.Image)
			}
			return origin{}, ops.Errorf(ops.ReasonUnsuitable, "%s: image %s is a disk, and no CD: give one that was made of an ISO file", ops.Resource{Kind: "volume", Name: want.Name}, want.Image)
		}
		txn.Put(proto.CloneOf(i))
		return origin{&argonv1.Base{ImageId: i.GetMeta().GetId()}, "image " + want.Image, i.GetSizeBytes()}, nil
	case want.Snapshot != "":
		parent, s, err := findSnapshot(st, want.Parent, want.Snapshot)
		if err != nil {
			return origin{}, err
		}
		if err := usableSnapshot(parent, s); err != nil {
			return origin{}, err
		}
		txn.Put(proto.CloneOf(parent))
		base := &argonv1.Base{VolumeId: parent.GetMeta().GetId(), SnapshotId: s.GetId()}
		return origin{base, "snapshot " + want.Parent + "/" + want.Snapshot, s.GetSizeBytes()}, nil
	}
	return origin{}, nil
}

// ReplicasSettled: no replica is being made any more on a server that is alive.
func ReplicasSettled(st *catalog.State, v *argonv1.Volume) bool {
	for _, r := range v.GetReplicas() {
		if record.BeingMade(r) && placement.Alive(st, r.GetServerId()) {
			return false
		}
	}
	return true
}

// MissingReplicaWarnings says which of a new volume's replicas are not made.
func MissingReplicaWarnings(st *catalog.State, v *argonv1.Volume) []string {
	var w []string
	name := v.GetMeta().GetName()
	for _, r := range v.GetReplicas() {
		if r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING {
			w = append(w, fmt.Sprintf("volume %s: the replica on server %s is not made yet: %s",
				name, ops.ServerName(st, r.GetServerId()), cmp.Or(r.GetReason(), "still under way")))
		}
	}
	if advice := apiview.LostLocalVolumeAdvice(st, v); advice != "" {
		w = append(w, fmt.Sprintf("volume %s: %s", name, advice))
	} else if have, want := len(v.GetReplicas()), int(v.GetDesiredReplicas()); have < want {
		w = append(w, fmt.Sprintf("volume %s has %d of %d replicas: the others are made when servers with enough free disk join", name, have, want))
	}
	return append(w, promisedTooMuch(st, v)...)
}

// promisedTooMuch warns of a thin volume that would not fit if all of it were
// written.
func promisedTooMuch(st *catalog.State, v *argonv1.Volume) []string {
	for _, r := range v.GetReplicas() {
		if st.Servers.Get(r.GetServerId()) == nil {
			continue
		}
		if free := placement.Free(st, r.GetServerId()).GetDiskBytes(); free < v.GetSizeBytes() {
			return []string{fmt.Sprintf("volume %s may grow to %s, and server %s has %s of disk free: its writers wait when that is used",
				v.GetMeta().GetName(), humanize.IBytes(v.GetSizeBytes()), ops.ServerName(st, r.GetServerId()), humanize.IBytes(free))}
		}
	}
	return nil
}

func (s Volumes) ListVolumes(ctx context.Context, req *argonv1.ListVolumesRequest) (*argonv1.ListVolumesResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	server, err := ops.ServerID(st, req.GetServer())
	if err != nil {
		return nil, err
	}
	machine, err := ops.MachineID(st, req.GetMachine())
	if err != nil {
		return nil, err
	}
	visible := ops.CallerScope(ctx, st)
	list, next, err := ops.Page(req, ops.ByNames(&st.Volumes, req.GetNamePrefix()), func(v *argonv1.Volume) bool {
		health, _ := apiview.VolumeHealth(st, v)
		return visible.HasVolume(v) && (v.GetCheckpointId() == "" || req.GetAll()) && (server == "" || ops.IsVolumeOn(v, server)) &&
			(machine == "" || MachineUsing(st, v).GetMeta().GetId() == machine) && ops.MatchesAny(health, req.GetHealths())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ListVolumesResponse{Volumes: ops.MapViews(st, list, apiview.Volume), NextPageToken: next}, nil
}

func (s Volumes) GetVolume(ctx context.Context, req *argonv1.GetVolumeRequest) (*argonv1.GetVolumeResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	v, ok := ops.ByName(&st.Volumes, req.GetName())
	if !ok {
		return nil, ops.NotFound("volume", req.GetName())
	}
	return &argonv1.GetVolumeResponse{Volume: apiview.Volume(st, v)}, nil
}

func (s Volumes) RemoveVolume(ctx context.Context, req *argonv1.RemoveVolumeRequest) (*argonv1.RemoveVolumeResponse, error) {
	name, id := req.GetName(), ""
	err := s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		v, ok := ops.ByName(&st.Volumes, name)
		if !ok {
			return ops.NotFound("volume", name)
		}
		if id = v.GetMeta().GetId(); v.GetRemoving() {
			return nil // somebody else has begun; wait with them
		}
		if err := ops.CheckRevision("volume", v.GetMeta(), req); err != nil {
			return err
		}
		if err := CheckUnused(st, v, "it can't be removed"); err != nil {
			return err
		}
		if err := PlanRemove(s.Parts, st, txn, v); err != nil {
			return err
		}
		return ops.CheckLosses(ops.Resource{Kind: "volume", Name: name}, req, VolumeLosses(st, v))
	})
	if err != nil {
		return nil, err
	}
	_, err = s.Parts.Await(ctx, func(st *catalog.State) bool { return IsRemoved(st, id) })
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveVolumeResponse{}, nil
}

// PlanRemove refuses to remove a volume that is protected or has clones.
func PlanRemove(p *ops.Parts, st *catalog.State, txn *catalog.Txn, v *argonv1.Volume) error {
	if err := ops.CheckUnprotected("volume", v.GetMeta()); err != nil {
		return err
	}
	if clones := placement.Clones(st, v.GetMeta().GetId(), 0); len(clones) > 0 {
		return ops.Errorf(ops.ReasonInUse, "%s based on snapshots of %s and must be removed or flattened first", apiview.DescribeClones(clones), ops.Resource{Kind: "volume", Name: v.GetMeta().GetName()}).
			Suggest(ops.Remedy(ops.ActionFlatten, "volume", clones[0].GetMeta().GetName()))
	}
	v = proto.CloneOf(v)
	v.Removing = true
	txn.Put(v)
	return nil
}

// IsRemoved: the volume is removed, or all that is left of it is on servers that
// are down.
func IsRemoved(st *catalog.State, id string) bool {
	v := st.Volumes.Get(id)
	if v == nil {
		return true
	}
	left := 0
	for _, r := range v.GetReplicas() {
		if !record.BeingRemoved(r) || placement.Alive(st, r.GetServerId()) {
			return false
		}
		left++
	}
	return left > 0
}

func (s Volumes) ConnectVolume(ctx context.Context, req *argonv1.ConnectVolumeRequest, stream ops.Sender[argonv1.ConnectVolumeResponse]) error {
	if st := s.Parts.View.State(); record.Confined(st.Servers.Get(s.Parts.ServerID)) {
		return ops.Errorf(ops.ReasonNotAllowed, "a server without the vote role cannot connect volumes: run the command on %s", ops.VoterNames(st))
	}
	release, err := include(ctx, s.Parts, req.GetName())
	if err != nil {
		return err
	}
	defer release()
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return err
	}
	v, ok := ops.ByName(&st.Volumes, req.GetName())
	if !ok {
		return ops.NotFound("volume", req.GetName())
	}
	if err := errors.Join(CheckFree(st, v, "it can't be connected"), CheckImportComplete(v)); err != nil {
		return err
	}
	c, err := s.Parts.Volumes.Connect(ctx, v.GetMeta().GetId())
	if err != nil {
		return ops.Errorf(ops.ReasonInUse, "connecting %s: %w", ops.Resource{Kind: "volume", Name: req.GetName()}, err)
	}
	defer c.Close()
	if err := distrust(ctx, s.Parts, v.GetMeta().GetId()); err != nil {
		return err
	}
	if err := stream.Send(&argonv1.ConnectVolumeResponse{Uri: c.URI()}); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return nil
	case <-c.Done():
		return ops.Errorf(ops.ReasonInterrupted, "%s is not attached here any more: %w", ops.Resource{Kind: "volume", Name: req.GetName()}, cmp.Or(c.Err(), errors.New("the server is stopping")))
	}
}

// include has this server know a volume that lies elsewhere, until release is called.
func include(ctx context.Context, p *ops.Parts, name string) (release func(), err error) {
	bounded, cancel := context.WithTimeout(ctx, ops.CatalogTimeout)
	defer cancel()
	v, err := p.Store.Volumes.ByName(bounded, name)
	if errors.Is(err, catalog.ErrNotFound) {
		return nil, ops.NotFound("volume", name)
	}
	if err == nil {
		release, err = p.View.Include(bounded, v.GetMeta().GetId())
	}
	if err != nil {
		return nil, ops.QuorumError(ctx, err)
	}
	return release, nil
}

func (s Volumes) PromoteReplica(ctx context.Context, req *argonv1.PromoteReplicaRequest) (*argonv1.PromoteReplicaResponse, error) {
	var lost string
	var promoted *argonv1.Volume
	err := s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		v, r, err := promotable(st, req)
		if err != nil {
			return err
		}
		facts, err := s.Parts.Volumes.Inspect(ctx, v, r)
		if err != nil {
			return ops.Errorf(ops.ReasonUnavailable, "asking the replica of %s on server %s: %w", ops.Resource{Kind: "volume", Name: v.GetMeta().GetName()}, req.GetServer(), err)
		}
		if !facts.Whole {
			return ops.Errorf(ops.ReasonUnsuitable, "the replica of %s on server %s is not whole: a copy to it was never finished, or its disk failed: choose another", ops.Resource{Kind: "volume", Name: v.GetMeta().GetName()}, req.GetServer())
		}
		lost = whatIsLost(v, r, facts)
		promoted = proto.CloneOf(v)
		if err := mirror.Promote(promoted, mirror.Member{ID: r.GetId(), Incarnation: facts.Incarnation}, facts.Sealed, s.Parts.Now()); err != nil {
			return err
		}
		s.Parts.SetChangedBy(ctx, st, promoted.GetMeta())
		txn.Put(promoted)
		return nil
	})
	if err != nil {
		return nil, err
	}
	s.Parts.RecordEvent(ctx, argonv1.Severity_SEVERITY_WARNING, "volume", promoted.GetMeta().GetId(), req.GetVolume(), "replica-promoted",
		fmt.Sprintf("the replica on server %s was made the only one in sync: %s", req.GetServer(), lost))
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	res := &argonv1.PromoteReplicaResponse{Lost: lost}
	if v := st.Volumes.Get(promoted.GetMeta().GetId()); v != nil {
		res.Volume = apiview.Volume(st, v)
	}
	return res, nil
}

// promotable finds the replica and refuses where nothing needs to be given up.
func promotable(st *catalog.State, req *argonv1.PromoteReplicaRequest) (*argonv1.Volume, *argonv1.Replica, error) {
	name := req.GetVolume()
	v, ok := ops.ByName(&st.Volumes, name)
	if !ok {
		return nil, nil, ops.NotFound("volume", name)
	}
	server, ok := ops.ByName(&st.Servers, req.GetServer())
	if !ok {
		return nil, nil, ops.NotFound("server", req.GetServer())
	}
	var found *argonv1.Replica
	for _, r := range v.GetReplicas() {
		if r.GetServerId() == server.GetMeta().GetId() && (found == nil || promise(server, r) > promise(server, found)) {
			found = r
		}
	}
	if err := requireCapability(v, driver.Of(v).Replication, "promoting a replica"); err != nil {
		return nil, nil, err
	}
	a := v.GetAttachment()
	switch {
	case v.GetRemoving():
		return nil, nil, ops.Errorf(ops.ReasonBeingRemoved, "%s is being removed", ops.Resource{Kind: "volume", Name: name})
	case found == nil || found.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING || record.BeingRemoved(found):
		return nil, nil, ops.Errorf(ops.ReasonUnsuitable, "%s has no replica on server %s that could be promoted", ops.Resource{Kind: "volume", Name: name}, req.GetServer())
	case !req.GetAcceptLoss():
		return nil, nil, ops.Errorf(ops.ReasonWouldLoseData, "%s: promoting a replica loses the writes that only others have: say that you accept it with --accept-loss", ops.Resource{Kind: "volume", Name: name})
	case a != nil && placement.Alive(st, a.GetServerId()) && st.VolumeStatus.Get(v.GetMeta().GetId()).GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_SERVING:
		return nil, nil, ops.Errorf(ops.ReasonInUse, "%s is being served on server %s: nothing needs to be promoted; stop what uses it first", ops.Resource{Kind: "volume", Name: name}, ops.ServerName(st, a.GetServerId()))
	}
	return v, found, nil
}

// whatIsLost says in words what the volume goes back to.
func whatIsLost(v *argonv1.Volume, r *argonv1.Replica, facts ops.ReplicaFacts) string {
	since := r.GetSince().AsTime().UTC().Format(time.RFC3339)
	switch {
	case record.InSync(r) && r.GetIncarnation() == facts.Incarnation && facts.Sealed <= v.GetEpoch():
		return "nothing: this replica is in sync"
	case record.InSync(r):
		return "writes that were acknowledged and not flushed before its server restarted"
	}
	return fmt.Sprintf("everything written after %s, when this replica left the in-sync set (%s)", since, cmp.Or(r.GetReason(), "no reason recorded"))
}
