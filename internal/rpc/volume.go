package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// createTimeout bounds how long CreateVolume waits for replicas to be made.
const createTimeout = 10 * time.Minute

type volumeService struct{ *API }

func (s volumeService) CreateVolume(ctx context.Context, req *connect.Request[argonv1.CreateVolumeRequest]) (*connect.Response[argonv1.CreateVolumeResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	m := req.Msg
	meta := &argonv1.Meta{Name: m.GetName()}
	if err := cmp.Or(checkName("volume", m.GetName()), setLabels("volume", meta, m.GetLabels(), nil)); err != nil {
		return nil, err
	}
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		_, err := p.planVolume(st, txn, newVolume{
			name: m.GetName(), size: m.GetSizeBytes(), replicas: m.GetReplicas(),
			image: m.GetImage(), parent: m.GetSnapshotVolume(), snapshot: m.GetSnapshot(), trust: m.GetTrust(),
			store: m.GetStore(), on: m.GetOn(), labels: meta.GetLabels(), storage: m.GetStorage(),
			protected: m.GetDeletionProtection(),
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	bounded, cancel := context.WithTimeout(ctx, createTimeout)
	defer cancel()
	st, err := p.await(bounded, func(st *catalog.State) bool {
		v, ok := byName(&st.Volumes, m.GetName())
		return !ok || settled(st, v)
	})
	if err != nil && (st == nil || ctx.Err() != nil) {
		return nil, err
	}
	v, ok := byName(&st.Volumes, m.GetName())
	if !ok {
		return nil, failure(reasonBeingRemoved, "%s was removed while it was made", resource{"volume", m.GetName()})
	}
	return answer(&argonv1.CreateVolumeResponse{Volume: volumeView(st, v), Warnings: incomplete(st, v)}, nil)
}

// newVolume is what a volume is asked to be.
type newVolume struct {
	name     string
	size     uint64
	replicas uint32
	// image, or parent and snapshot: what it is to be a clone of.
	image            string
	parent, snapshot string
	labels           map[string]string
	// trust is the operator's consent to mount the clone for containers. untrusted means that an
	// import or a machine is about to write to the volume.
	trust, untrusted bool
	protected        bool
	// flatten has a clone copy its base in the background.
	flatten bool
	// temporaryFor is set for a volume that an import fills.
	temporaryFor *argonv1.DaemonRun
	// machine is the id of the one that it is made with, and goes with.
	machine string
	store   argonv1.VolumeStore
	on      string           // the server that keeps a local one; empty: any
	medium  argonv1.Medium   // a clone of a snapshot is what its parent is
	storage *argonv1.Storage // as well, in what this does not say
}

// planVolume puts a new volume into a transaction, with its replicas placed as
// far as there are servers for them.
func (p *Parts) planVolume(st *catalog.State, txn *catalog.Txn, want newVolume) (*argonv1.Volume, error) {
	if old, ok := byName(&st.Volumes, want.name); ok {
		if want.machine != "" {
			return nil, inTheWay(st, old)
		}
		return nil, exists("volume", want.name)
	}
	never, err := checkStore(st, &want)
	if err != nil {
		return nil, err
	}
	from, err := baseOf(st, txn, want)
	if err != nil {
		return nil, err
	}
	size, err := checkVolumeSize(want.name, want.size, from)
	if err != nil {
		return nil, err
	}
	replicas, err := checkReplicas(want.name, want.replicas)
	if err != nil {
		return nil, err
	}
	v := &argonv1.Volume{
		Meta:            &argonv1.Meta{Id: catalog.NewID(), Name: want.name, Labels: want.labels, DeletionProtection: want.protected},
		SizeBytes:       size,
		DesiredReplicas: replicas,
		ImageId:         from.base.GetImageId(),
		Base:            from.base,
		NextReplicaId:   1,
		OwnerMachineId:  want.machine,
		Store:           want.store,
		Medium:          want.medium,
		TemporaryFor:    want.temporaryFor,
	}
	if want.flatten {
		v.Base.Flattening = true
	}
	if v.Trust, err = initialTrust(st, want); err != nil {
		return nil, err
	}
	if want.medium == floppy {
		v.FloppyBytes = from.size
	}
	if parent, ok := byName(&st.Volumes, want.parent); ok {
		v.Medium, v.FloppyBytes, v.Storage = parent.GetMedium(), parent.GetFloppyBytes(), parent.GetStorage()
	}
	if proto.Size(want.storage) > 0 {
		both := &argonv1.Storage{}
		proto.Merge(both, v.GetStorage())
		proto.Merge(both, want.storage)
		if err := setStorage(st, v, both); err != nil {
			return nil, err
		}
	}
	return v, p.placeVolume(st, txn, v, never)
}

// placeVolume gives a new volume its first replicas. Those of a clone begin where its snapshot is, and move from there.
func (p *Parts) placeVolume(st *catalog.State, txn *catalog.Txn, v *argonv1.Volume, never []string) error {
	want := placement.More(st, v, int(v.GetDesiredReplicas()))
	if want.Never, want.OnlyMain = never, record.Local(v); record.OnlyInParent(v) {
		want.OnlyNear, want.Storage = true, nil
	}
	servers, err := p.Ledgers.Of(st).PlaceReplicas(want)
	if len(servers) == 0 {
		return failure(reasonNoRoom, "%s: %w", resource{"volume", v.GetMeta().GetName()}, err)
	}
	for _, id := range servers {
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: v.NextReplicaId, ServerId: id, State: creating, Since: timestamppb.New(p.Now()),
		})
		v.NextReplicaId++
	}
	txn.Create(v)
	return nil
}

// checkStore refuses what a volume's store can't do, and fills in what was left open. It
// returns the servers that must not keep the volume.
func checkStore(st *catalog.State, want *newVolume) (never []string, err error) {
	switch want.store {
	case argonv1.VolumeStore_VOLUME_STORE_UNSPECIFIED, argonv1.VolumeStore_VOLUME_STORE_MIRROR:
		if want.on != "" {
			return nil, invalid("volume %s: only a local volume is made on a server that is named: the cluster chooses those for replicas", want.name)
		}
		return nil, nil
	case argonv1.VolumeStore_VOLUME_STORE_LOCAL:
	default:
		return nil, invalid("volume %s: there is no store %s", want.name, want.store)
	}
	switch {
	case want.replicas > 1:
		return nil, invalid("volume %s: a local volume is on one server: leave --replicas out, or leave --store local out", want.name)
	case want.image != "" || want.snapshot != "":
		return nil, invalid("volume %s: a local volume begins empty: leave the image or the snapshot out, or --store local", want.name)
	}
	want.replicas = 1
	if want.on == "" {
		return nil, nil
	}
	home, ok := byName(&st.Servers, want.on)
	switch {
	case !ok:
		return nil, notFound("server", want.on)
	case !placement.Keeps(st, home.GetMeta().GetId()):
		return nil, failure(reasonUnsuitable, "volume %s: %s is down, drained or a witness, and takes no volumes", want.name, resource{"server", want.on})
	}
	for id := range st.Servers.All() {
		if id != home.GetMeta().GetId() {
			never = append(never, id)
		}
	}
	return never, nil
}

// mirrored refuses a local volume what only replicas and their layers make possible.
func mirrored(v *argonv1.Volume, what string) error {
	if record.Local(v) {
		return failure(reasonUnsuitable, "%s: %s is local: a file on one server, without other replicas and without snapshots", what, resource{"volume", v.GetMeta().GetName()})
	}
	return nil
}

// inTheWay says what to do about a volume whose name a machine's disk would get.
func inTheWay(st *catalog.State, v *argonv1.Volume) error {
	name := v.GetMeta().GetName()
	detail := &argonv1.ErrorDetail{Reason: reasonExists, Kind: "volume", Name: name}
	if m := userOf(st, v); m != nil {
		return detailed(detail, fmt.Errorf("volume %q exists already, as a disk of %s: choose another name", name, owner(m)))
	}
	return detailed(detail, fmt.Errorf(
		"volume %q exists already, and no machine has it: use it with --volume %s, remove it with `argon volume rm %s`, or choose another name", name, name, name))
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
func baseOf(st *catalog.State, txn *catalog.Txn, want newVolume) (origin, error) {
	switch {
	case want.image != "" && want.snapshot != "":
		return origin{}, invalid("volume %s: give either an image or a snapshot", want.name)
	case (want.parent == "") != (want.snapshot == ""):
		return origin{}, invalid("volume %s: a snapshot is named with its volume: VOLUME/SNAPSHOT", want.name)
	case want.image != "":
		i, ok := byName(&st.Images, want.image)
		if !ok {
			return origin{}, notFound("image", want.image)
		}
		if i.GetRemoving() {
			return origin{}, failure(reasonBeingRemoved, "%s: image %s is being removed", resource{"volume", want.name}, want.image)
		}
		if i.GetSourceFormat() == string(image.App) {
			return origin{}, failure(reasonUnsuitable, "%s: image %s is one of a program, and no disk: see `argon app run`, or `argon machine run`", resource{"volume", want.name}, want.image)
		}
		if size := i.GetSizeBytes(); want.medium == floppy && (size > maxFloppy || size%512 != 0) {
			return origin{}, failure(reasonUnsuitable, "%s: image %s has %s, and is no floppy: those have up to 2,880 KiB, in whole sectors", resource{"volume", want.name}, want.image, humanize.IBytes(size))
		}
		if isCD := i.GetSourceFormat() == string(image.ISO); isCD != (want.medium == argonv1.Medium_MEDIUM_CD) {
			if isCD {
				return origin{}, failure(reasonUnsuitable, "%s: image %s is a CD, and no disk: put it into a drive with --cdrom %s", resource{"volume", want.name}, want.image, want.image)
			}
			return origin{}, failure(reasonUnsuitable, "%s: image %s is a disk, and no CD: give one that was made of an ISO file", resource{"volume", want.name}, want.image)
		}
		txn.Put(proto.CloneOf(i))
		return origin{&argonv1.Base{ImageId: i.GetMeta().GetId()}, "image " + want.image, i.GetSizeBytes()}, nil
	case want.snapshot != "":
		parent, s, err := findSnapshot(st, want.parent, want.snapshot)
		if err != nil {
			return origin{}, err
		}
		if err := usableSnapshot(parent, s); err != nil {
			return origin{}, err
		}
		txn.Put(proto.CloneOf(parent))
		base := &argonv1.Base{VolumeId: parent.GetMeta().GetId(), SnapshotId: s.GetId()}
		return origin{base, "snapshot " + want.parent + "/" + want.snapshot, s.GetSizeBytes()}, nil
	}
	return origin{}, nil
}

// settled: no replica is being made any more on a server that is alive.
func settled(st *catalog.State, v *argonv1.Volume) bool {
	for _, r := range v.GetReplicas() {
		if record.BeingMade(r) && placement.Alive(st, r.GetServerId()) {
			return false
		}
	}
	return true
}

// incomplete says which of a new volume's replicas are not made.
func incomplete(st *catalog.State, v *argonv1.Volume) []string {
	var w []string
	name := v.GetMeta().GetName()
	for _, r := range v.GetReplicas() {
		if r.GetState() == creating {
			w = append(w, fmt.Sprintf("volume %s: the replica on server %s is not made yet: %s",
				name, serverName(st, r.GetServerId()), cmp.Or(r.GetReason(), "still under way")))
		}
	}
	if advice := homeless(st, v); advice != "" {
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
				v.GetMeta().GetName(), humanize.IBytes(v.GetSizeBytes()), serverName(st, r.GetServerId()), humanize.IBytes(free))}
		}
	}
	return nil
}

func (s volumeService) ListVolumes(ctx context.Context, req *connect.Request[argonv1.ListVolumesRequest]) (*connect.Response[argonv1.ListVolumesResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	server, err := serverID(st, req.Msg.GetServer())
	if err != nil {
		return nil, err
	}
	machine, err := machineID(st, req.Msg.GetMachine())
	if err != nil {
		return nil, err
	}
	visible := scopeOf(ctx, st)
	list, next, err := page(req.Msg, byNames(&st.Volumes, req.Msg.GetNamePrefix()), func(v *argonv1.Volume) bool {
		health, _ := volumeHealth(st, v)
		return visible.hasVolume(v) && (v.GetCheckpointId() == "" || req.Msg.GetAll()) && (server == "" || isOn(v, server)) &&
			(machine == "" || userOf(st, v).GetMeta().GetId() == machine) && oneOf(health, req.Msg.GetHealths())
	})
	return answer(&argonv1.ListVolumesResponse{Volumes: views(st, list, volumeView), NextPageToken: next}, err)
}

// isOn reports whether a server has a replica of a volume, or has it attached.
func isOn(v *argonv1.Volume, serverID string) bool {
	return v.GetAttachment().GetServerId() == serverID ||
		slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetServerId() == serverID })
}

func (s volumeService) GetVolume(ctx context.Context, req *connect.Request[argonv1.GetVolumeRequest]) (*connect.Response[argonv1.GetVolumeResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	v, ok := byName(&st.Volumes, req.Msg.GetName())
	if !ok {
		return nil, notFound("volume", req.Msg.GetName())
	}
	return answer(&argonv1.GetVolumeResponse{Volume: volumeView(st, v)}, nil)
}

func (s volumeService) RemoveVolume(ctx context.Context, req *connect.Request[argonv1.RemoveVolumeRequest]) (*connect.Response[argonv1.RemoveVolumeResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	name, id := req.Msg.GetName(), ""
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		v, ok := byName(&st.Volumes, name)
		if !ok {
			return notFound("volume", name)
		}
		if id = v.GetMeta().GetId(); v.GetRemoving() {
			return nil // somebody else has begun; wait with them
		}
		if err := unchanged("volume", v.GetMeta(), req.Msg); err != nil {
			return err
		}
		if err := unusedVolume(st, v, "it can't be removed"); err != nil {
			return err
		}
		if err := p.planRemoval(st, txn, v); err != nil {
			return err
		}
		return checkLosses(resource{"volume", name}, req.Msg, volumeLosses(st, v))
	})
	if err != nil {
		return nil, err
	}
	_, err = p.await(ctx, func(st *catalog.State) bool { return gone(st, id) })
	return answer(&argonv1.RemoveVolumeResponse{}, err)
}

// planRemoval refuses to remove a volume that is protected or has clones.
func (p *Parts) planRemoval(st *catalog.State, txn *catalog.Txn, v *argonv1.Volume) error {
	if err := checkUnprotected("volume", v.GetMeta()); err != nil {
		return err
	}
	if clones := placement.Clones(st, v.GetMeta().GetId(), 0); len(clones) > 0 {
		return failure(reasonInUse, "%s based on snapshots of %s: remove them first, or `argon volume flatten` them", areBased(clones), resource{"volume", v.GetMeta().GetName()})
	}
	v = proto.CloneOf(v)
	v.Removing = true
	txn.Put(v)
	return nil
}

// areBased names volumes, as the beginning of a sentence.
func areBased(clones []*argonv1.Volume) string {
	if len(clones) == 1 {
		return some("volume", namesOf(clones)) + " is"
	}
	return some("volume", namesOf(clones)) + " are"
}

func namesOf(volumes []*argonv1.Volume) []string {
	names := make([]string, len(volumes))
	for i, v := range volumes {
		names[i] = v.GetMeta().GetName()
	}
	return names
}

// connected reports whether somebody on a living server has the volume attached,
// not for a machine.
func connected(st *catalog.State, v *argonv1.Volume) bool {
	a := v.GetAttachment()
	return a.GetConnected() && placement.Alive(st, a.GetServerId())
}

// gone: the volume is removed, or all that is left of it is on servers that
// are down.
func gone(st *catalog.State, id string) bool {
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

func (s volumeService) ConnectVolume(ctx context.Context, req *connect.Request[argonv1.ConnectVolumeRequest], stream *connect.ServerStream[argonv1.ConnectVolumeResponse]) error {
	p, err := s.parts()
	if err != nil {
		return err
	}
	if st := p.View.State(); record.Confined(st.Servers.Get(p.ServerID)) {
		return failure(reasonNotAllowed, "a server without the vote role cannot connect volumes: run the command on %s", votersNamed(st))
	}
	release, err := p.include(ctx, req.Msg.GetName())
	if err != nil {
		return err
	}
	defer release()
	st, err := p.fresh(ctx)
	if err != nil {
		return err
	}
	v, ok := byName(&st.Volumes, req.Msg.GetName())
	if !ok {
		return notFound("volume", req.Msg.GetName())
	}
	if err := errors.Join(freeVolume(st, v, "it can't be connected"), filled(v)); err != nil {
		return err
	}
	c, err := p.Volumes.Connect(ctx, v.GetMeta().GetId())
	if err != nil {
		return failure(reasonInUse, "connecting %s: %w", resource{"volume", req.Msg.GetName()}, err)
	}
	defer c.Close()
	if err := p.distrust(ctx, v.GetMeta().GetId()); err != nil {
		return err
	}
	if err := stream.Send(&argonv1.ConnectVolumeResponse{Uri: c.URI()}); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return nil
	case <-c.Done():
		return failure(reasonInterrupted, "%s is not attached here any more: %w", resource{"volume", req.Msg.GetName()}, cmp.Or(c.Err(), errors.New("the server is stopping")))
	}
}

// include has this server know a volume that lies elsewhere, until release is called.
func (p *Parts) include(ctx context.Context, name string) (release func(), err error) {
	bounded, cancel := context.WithTimeout(ctx, catalogTimeout)
	defer cancel()
	v, err := p.Store.Volumes.ByName(bounded, name)
	if errors.Is(err, catalog.ErrNotFound) {
		return nil, notFound("volume", name)
	}
	if err == nil {
		release, err = p.View.Include(bounded, v.GetMeta().GetId())
	}
	if err != nil {
		return nil, noQuorum(ctx, err)
	}
	return release, nil
}

func (s volumeService) PromoteReplica(ctx context.Context, req *connect.Request[argonv1.PromoteReplicaRequest]) (*connect.Response[argonv1.PromoteReplicaResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	var lost string
	var promoted *argonv1.Volume
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		v, r, err := promotable(st, req.Msg)
		if err != nil {
			return err
		}
		facts, err := p.Volumes.Inspect(ctx, v, r)
		if err != nil {
			return failure(reasonUnavailable, "asking the replica of %s on server %s: %w", resource{"volume", v.GetMeta().GetName()}, req.Msg.GetServer(), err)
		}
		if !facts.Whole {
			return failure(reasonUnsuitable, "the replica of %s on server %s is not whole: a copy to it was never finished, or its disk failed: choose another", resource{"volume", v.GetMeta().GetName()}, req.Msg.GetServer())
		}
		lost = whatIsLost(v, r, facts)
		promoted = proto.CloneOf(v)
		if err := mirror.Promote(promoted, mirror.Member{ID: r.GetId(), Incarnation: facts.Incarnation}, facts.Sealed, p.Now()); err != nil {
			return err
		}
		p.sign(ctx, st, promoted.GetMeta())
		txn.Put(promoted)
		return nil
	})
	if err != nil {
		return nil, err
	}
	p.tell(ctx, argonv1.Severity_SEVERITY_WARNING, "volume", promoted.GetMeta().GetId(), req.Msg.GetVolume(), "replica-promoted",
		fmt.Sprintf("the replica on server %s was made the only one in sync: %s", req.Msg.GetServer(), lost))
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	res := &argonv1.PromoteReplicaResponse{Lost: lost}
	if v := st.Volumes.Get(promoted.GetMeta().GetId()); v != nil {
		res.Volume = volumeView(st, v)
	}
	return answer(res, nil)
}

// promotable finds the replica and refuses where nothing needs to be given up.
func promotable(st *catalog.State, req *argonv1.PromoteReplicaRequest) (*argonv1.Volume, *argonv1.Replica, error) {
	name := req.GetVolume()
	v, ok := byName(&st.Volumes, name)
	if !ok {
		return nil, nil, notFound("volume", name)
	}
	server, ok := byName(&st.Servers, req.GetServer())
	if !ok {
		return nil, nil, notFound("server", req.GetServer())
	}
	var found *argonv1.Replica
	for _, r := range v.GetReplicas() {
		if r.GetServerId() == server.GetMeta().GetId() && (found == nil || promise(server, r) > promise(server, found)) {
			found = r
		}
	}
	if err := mirrored(v, "promoting a replica"); err != nil {
		return nil, nil, err
	}
	a := v.GetAttachment()
	switch {
	case v.GetRemoving():
		return nil, nil, failure(reasonBeingRemoved, "%s is being removed", resource{"volume", name})
	case found == nil || found.GetState() == creating || record.BeingRemoved(found):
		return nil, nil, failure(reasonUnsuitable, "%s has no replica on server %s that could be promoted", resource{"volume", name}, req.GetServer())
	case !req.GetAcceptLoss():
		return nil, nil, failure(reasonWouldLoseData, "%s: promoting a replica loses the writes that only others have: say that you accept it with --accept-loss", resource{"volume", name})
	case a != nil && placement.Alive(st, a.GetServerId()) && st.VolumeStatus.Get(v.GetMeta().GetId()).GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_SERVING:
		return nil, nil, failure(reasonInUse, "%s is being served on server %s: nothing needs to be promoted; stop what uses it first", resource{"volume", name}, serverName(st, a.GetServerId()))
	}
	return v, found, nil
}

// whatIsLost says in words what the volume goes back to.
func whatIsLost(v *argonv1.Volume, r *argonv1.Replica, facts ReplicaFacts) string {
	since := r.GetSince().AsTime().UTC().Format(time.RFC3339)
	switch {
	case record.InSync(r) && r.GetIncarnation() == facts.Incarnation && facts.Sealed <= v.GetEpoch():
		return "nothing: this replica is in sync"
	case record.InSync(r):
		return "writes that were acknowledged and not flushed before its server restarted"
	}
	return fmt.Sprintf("everything written after %s, when this replica left the in-sync set (%s)", since, cmp.Or(r.GetReason(), "no reason recorded"))
}
