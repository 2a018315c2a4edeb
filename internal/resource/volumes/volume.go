package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// CreateTimeout bounds how long a creation waits for replicas to be created.
const CreateTimeout = 10 * time.Minute

// Service implements the operations on volumes and their replicas.
type Service struct {
	Env *resource.Env
	// Freezer freezes guest file systems. All operations of a server must share it.
	Freezer *Freezer
}

// awaitCreated waits up to CreateTimeout for the replicas of a new volume, and returns a state that has it.
func awaitCreated(ctx context.Context, env *resource.Env, meta *argonv1.Meta) (*catalog.State, error) {
	id, name := meta.GetId(), meta.GetName()
	bounded, cancel := context.WithTimeout(ctx, CreateTimeout)
	defer cancel()
	st, err := env.Await(bounded, func(st *catalog.State) bool {
		v := st.Volumes.Get(id)
		return v == nil || ReplicasSettled(st, v)
	})
	if err != nil && (st == nil || ctx.Err() != nil) {
		return nil, err
	}
	if !st.Volumes.Has(id) {
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "%s was removed while it was being created",
			resource.Object{Kind: "volume", Name: name})
	}
	return st, nil
}

// CreateOptions describes a volume to create.
type CreateOptions struct {
	Name     string
	Size     uint64
	Replicas uint32
	// Image, or Parent and Snapshot, name the source to clone.
	Image            string
	Parent, Snapshot string
	meta             *argonv1.Meta // nil for a new ID and no labels
	// The trust field is set if the operator allows servers to mount the clone for containers. The
	// Untrusted field is set if an import or a machine is about to write to the volume.
	trust, Untrusted bool
	// SystemContainer is set if the volume's machine is a system container. Its server mounts the volume, so the machine
	// never writes the blocks. Unless the volume is a clone, nothing but a root disk that a server built may fill it.
	SystemContainer bool
	// Flatten makes a clone copy its base in the background.
	Flatten bool
	// TemporaryFor identifies the daemon process that is importing data into the volume. It is nil
	// if the volume is not being imported.
	TemporaryFor *argonv1.DaemonRun
	// Restore names the backup with which the job BackupJob fills the volume.
	Restore   *argonv1.VolumeRestore
	BackupJob string
	// Machine is the ID of the owning machine. The volume is created and removed with it.
	Machine   string
	Store     argonv1.VolumeStore
	storeName string           // set by selectStore
	server    string           // server for a local volume; empty means any
	Medium    argonv1.Medium   // a snapshot clone inherits its parent's medium
	Storage   *argonv1.Storage // a snapshot clone inherits unset constraints
}

// PlanCreate adds a new volume to txn and places as many of its replicas as there are eligible
// servers.
func PlanCreate(env *resource.Env, st *catalog.State, txn *catalog.Txn, want CreateOptions) (*catalogv1.Volume, error) {
	if txn.Creates(catalog.KindVolume, want.Name) {
		return nil, resource.Invalidf("duplicate new volume %s", want.Name)
	}
	v, err := newVolume(env, st, txn, want)
	if err == nil {
		txn.Create(v)
	}
	return v, err
}

// newVolume is like PlanCreate, but leaves the creation of the record to the caller.
func newVolume(env *resource.Env, st *catalog.State, txn *catalog.Txn, want CreateOptions) (*catalogv1.Volume, error) {
	if _, known := driver.Lookup(want.Store); !known {
		return nil, resource.Invalidf("volume %s: unknown store %s", want.Name, want.Store)
	}
	if err := selectStore(st, txn, &want); err != nil {
		return nil, err
	}
	store, _ := driver.Lookup(want.Store)
	return planCreate(env, st, txn, store, want)
}

// planCreate is like newVolume, but takes the store's driver as an argument.
func planCreate(
	env *resource.Env, st *catalog.State, txn *catalog.Txn, store driver.Driver, want CreateOptions,
) (*catalogv1.Volume, error) {
	if old, ok := resource.ByName(&st.Volumes, want.Name); ok {
		if want.Machine != "" {
			return nil, NameConflict(st, old)
		}
		return nil, resource.AlreadyExists("volume", want.Name)
	}
	never, err := checkStore(st, store, &want)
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
	v := &catalogv1.Volume{
		Meta:            cmp.Or(want.meta, st.NewMeta(want.Name)),
		SizeBytes:       size,
		DesiredReplicas: replicas,
		ImageId:         from.base.GetImageId(),
		Base:            from.base,
		NextReplicaId:   1,
		OwnerMachineId:  want.Machine,
		Store:           want.Store,
		StoreName:       want.storeName,
		Medium:          want.Medium,
		TemporaryFor:    want.TemporaryFor,
		Restore:         want.Restore,
		BackupJobId:     want.BackupJob,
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
	if parent, ok := resource.ByName(&st.Volumes, want.Parent); ok {
		v.Medium, v.FloppyBytes, v.Storage = parent.GetMedium(), parent.GetFloppyBytes(), parent.GetStorage()
		if tenancy.HoldsMessages(st, parent) {
			tenancy.MarkMessages(v)
		}
		if v.GetMedium() != argonv1.Medium_MEDIUM_UNSPECIFIED { // A machine's spec names a medium by its image.
			v.ImageId = parent.GetImageId()
		}
	}
	if proto.Size(want.Storage) > 0 {
		both := &argonv1.Storage{}
		proto.Merge(both, v.GetStorage())
		proto.Merge(both, want.Storage)
		if err := SetStorage(st, v, both); err != nil {
			return nil, err
		}
	}
	return v, placeVolume(env, st, store, v, never)
}

// placeVolume asks the store's driver to choose servers for a new volume. A clone's replicas start
// on servers that have its base snapshot, and may move later.
func placeVolume(env *resource.Env, st *catalog.State, store driver.Driver, v *catalogv1.Volume, never []string) error {
	choose := func() ([]string, error) {
		want := placement.AdditionalReplicas(st, v, int(v.GetDesiredReplicas()))
		if want.Never, want.OnlyMain = never, !store.Capabilities().DataDisks; record.OnlyInParent(v) {
			want.OnlyNear, want.Storage = true, nil
		}
		return env.Ledgers.Of(st).PlaceReplicas(want)
	}
	if err := store.Place(v, choose, env.Now()); err != nil {
		return resource.Errorf(resource.ReasonNoCapacity, "%s: %w", subject(v.GetMeta()), err)
	}
	return nil
}

// checkStore rejects options that the volume's store does not support, and fills in defaults. It
// returns the servers to exclude from placement.
func checkStore(st *catalog.State, store driver.Driver, want *CreateOptions) (never []string, err error) {
	caps, name := store.Capabilities(), store.Description().Name
	switch {
	case !caps.Local && want.server != "":
		return nil, resource.Invalidf("volume %s: a server can be specified only for a local volume; replicas are placed automatically",
			want.Name)
	case !caps.Replication && want.Replicas > 1:
		return nil, resource.Invalidf("volume %s: a %s volume cannot be replicated: omit --replicas or --store %s", want.Name, name, name)
	case !caps.Clones && (want.Image != "" || want.Snapshot != ""):
		return nil, resource.Invalidf("volume %s: a %s volume cannot be cloned from an image or snapshot: omit the source or --store %s",
			want.Name, name, name)
	case !caps.Local:
		return nil, nil
	}
	want.Replicas = 1
	if want.server == "" {
		return nil, nil
	}
	home, ok := resource.ByName(&st.Servers, want.server)
	switch {
	case !ok:
		return nil, resource.NotFound("server", want.server)
	case !placement.CanStoreData(st, home.GetMeta().GetId()):
		return nil, resource.Errorf(resource.ReasonUnsuitable,
			"volume %s: %s cannot store volumes because it is down, drained or a witness",
			want.Name, resource.Object{Kind: "server", Name: want.server})
	}
	for id := range st.Servers.All() {
		if id != home.GetMeta().GetId() {
			never = append(never, id)
		}
	}
	return never, nil
}

// requireCapability returns an error if the volume's store lacks a capability, as indicated by the
// supported flag. The last argument names the attempted operation for the error message.
func requireCapability(v *catalogv1.Volume, supported bool, what string) error {
	if !supported {
		store := driver.For(v).Description()
		return resource.Errorf(resource.ReasonUnsuitable, "%s: %s is a %s volume, which %s",
			what, subject(v.GetMeta()), store.Name, store.Limits)
	}
	return nil
}

// NameConflict returns the error to report when a machine's new disk would have the same name as
// the existing volume v.
func NameConflict(st *catalog.State, v *catalogv1.Volume) error {
	name := v.GetMeta().GetName()
	detail := &argonv1.ErrorDetail{Reason: resource.ReasonExists, Kind: "volume", Name: name}
	if m := MachineUsing(st, v); m != nil {
		return resource.NewError(detail,
			fmt.Errorf("volume %q already exists as a disk of %s: choose another name", name, DescribeOwner(m)))
	}
	return resource.NewError(detail,
		fmt.Errorf("volume %q already exists and is not attached to a machine; "+
			"use it with --volume %s or spec.volumeIds in place of the image, choose another name, or remove it",
			name, name)).
		Suggest(resource.Remedy(resource.ActionRemove, "volume", name))
}

// cloneSource is the image or snapshot that a volume is cloned from.
type cloneSource struct {
	base *argonv1.Base
	// The what field describes the clone source in words, and size is the source's size in bytes.
	// Both are zero if there is no source.
	what string
	size uint64
}

// baseOf resolves the clone source of a new volume. It adds the source to txn so that the source
// cannot be removed before the commit.
func baseOf(st *catalog.State, txn *catalog.Txn, want CreateOptions) (cloneSource, error) {
	is := resource.Object{Kind: catalog.KindVolume, Name: want.Name}
	switch {
	case want.Image != "" && want.Snapshot != "":
		return cloneSource{}, resource.Invalidf("volume %s: specify an image or a snapshot, not both", want.Name)
	case (want.Parent == "") != (want.Snapshot == ""):
		return cloneSource{}, resource.Invalidf("volume %s: specify the snapshot as VOLUME/SNAPSHOT", want.Name)
	case want.Image != "":
		i, ok := resource.ByName(&st.Images, want.Image)
		if !ok {
			return cloneSource{}, resource.NotFound("image", want.Image)
		}
		if i.GetRemoving() {
			return cloneSource{}, resource.Errorf(resource.ReasonBeingRemoved, "%s: image %s is being removed", is, want.Image)
		}
		if format := image.Format(i.GetSourceFormat()); format.IsBootFile() {
			return cloneSource{}, resource.Errorf(resource.ReasonUnsuitable,
				"%s: image %s is not a disk image: use it with --%s", is, want.Image, format)
		}
		if i.GetSourceFormat() == string(image.App) {
			return cloneSource{}, resource.Errorf(resource.ReasonUnsuitable,
				"%s: image %s is an app image, not a disk image", is, want.Image).
				Suggest(resource.Remedy(resource.ActionRunAppImage, "app", ""), resource.Remedy(resource.ActionRunAppImage, "machine", ""))
		}
		if size := i.GetSizeBytes(); want.Medium == argonv1.Medium_MEDIUM_FLOPPY && (size > maxFloppy || size%512 != 0) {
			return cloneSource{}, resource.Errorf(resource.ReasonUnsuitable,
				"%s: image %s (%s) is not a floppy image (want whole sectors, at most 2,880 KiB)",
				is, want.Image, humanize.IBytes(size))
		}
		if isCD := i.GetSourceFormat() == string(image.ISO); isCD != (want.Medium == argonv1.Medium_MEDIUM_CD) {
			if isCD {
				return cloneSource{}, resource.Errorf(resource.ReasonUnsuitable,
					"%s: image %s is a CD image, not a disk image: attach it with --cdrom %s", is, want.Image, want.Image)
			}
			return cloneSource{}, resource.Errorf(resource.ReasonUnsuitable,
				"%s: image %s is a disk image, not a CD image: use an image imported from an ISO file", is, want.Image)
		}
		txn.Touch(i) // A machine can use one image for several volumes.
		return cloneSource{&argonv1.Base{ImageId: i.GetMeta().GetId()}, "image " + want.Image, i.GetSizeBytes()}, nil
	case want.Snapshot != "":
		parent, s, err := findSnapshot(st, want.Parent, want.Snapshot)
		if err != nil {
			return cloneSource{}, err
		}
		if err := checkSnapshotUsable(parent, s); err != nil {
			return cloneSource{}, err
		}
		if cloneDepth(st, parent) >= maxCloneDepth {
			return cloneSource{}, resource.Errorf(resource.ReasonTooMany,
				"%s: volume %s ends a chain of %d linked clones: flatten it first", is, want.Parent, maxCloneDepth)
		}
		txn.Touch(parent)
		base := &argonv1.Base{VolumeId: parent.GetMeta().GetId(), SnapshotId: s.GetId()}
		return cloneSource{base, "snapshot " + want.Parent + "/" + want.Snapshot, s.GetSizeBytes()}, nil
	}
	return cloneSource{}, nil
}

// maxCloneDepth limits a chain of linked clones. Whatever reads the last clone must open all of its ancestors.
const maxCloneDepth = 32

// cloneDepth returns the number of volumes on which v depends, up to maxCloneDepth.
func cloneDepth(st *catalog.State, v *catalogv1.Volume) (depth int) {
	for ; v.GetBase().GetVolumeId() != "" && depth < maxCloneDepth; depth++ {
		v = st.Volumes.Get(v.GetBase().GetVolumeId())
	}
	return depth
}

// ReplicasSettled reports whether a new volume has no more replicas to wait for. Replicas on
// servers that are down are not waited for.
func ReplicasSettled(st *catalog.State, v *catalogv1.Volume) bool {
	return driver.For(v).Created(st, v)
}

// MissingReplicaWarnings returns warnings about the replicas of a new volume that have not been
// created.
func MissingReplicaWarnings(st *catalog.State, v *catalogv1.Volume) []string {
	return append(driver.For(v).CreationWarnings(st, v), overcommitWarnings(st, v)...)
}

// overcommitWarnings warns if a thin-provisioned volume would not fit when fully written.
func overcommitWarnings(st *catalog.State, v *catalogv1.Volume) []string {
	for _, r := range v.GetReplicas() {
		if st.Servers.Get(r.GetServerId()) == nil {
			continue
		}
		if free := placement.Free(st, r.GetServerId()).GetDiskBytes(); free < v.GetSizeBytes() {
			return []string{fmt.Sprintf("volume %s can grow to %s, but server %s has only %s free: writes will block if its disk fills up",
				v.GetMeta().GetName(), humanize.IBytes(v.GetSizeBytes()), resource.ServerName(st, r.GetServerId()), humanize.IBytes(free))}
		}
	}
	return nil
}

// PlanRemove marks a volume for removal. It fails if the volume is protected or has clones.
func PlanRemove(st *catalog.State, txn *catalog.Txn, v *catalogv1.Volume) error {
	if err := cmp.Or(resource.CheckUnprotected("volume", v.GetMeta()), checkNoClones(st, v)); err != nil {
		return err
	}
	v = proto.CloneOf(v)
	v.Removing = true
	txn.Put(v)
	return nil
}

func checkNoClones(st *catalog.State, v *catalogv1.Volume) error {
	if clones := lineage.Clones(st, v.GetMeta().GetId(), 0); len(clones) > 0 {
		return resource.Errorf(resource.ReasonInUse,
			"%s based on snapshots of %s and must be removed or flattened first",
			lineage.DescribeClones(clones), subject(v.GetMeta())).
			Suggest(resource.Remedy(resource.ActionFlatten, "volume", clones[0].GetMeta().GetName()))
	}
	return nil
}

// IsRemoved reports whether the volume is gone, or all of its remaining replicas await removal on
// servers that are down. An RBD image whose deletion fails is not waited for either.
func IsRemoved(st *catalog.State, id string) bool {
	v := st.Volumes.Get(id)
	if v == nil {
		return true
	}
	left := len(v.GetRbdImages())
	for _, i := range v.GetRbdImages() {
		if i.GetState() != record.RBDRemoving || i.GetProblem() == "" && v.GetMaintenanceServerId() != "" {
			return false
		}
	}
	for _, r := range v.GetReplicas() {
		if !record.BeingRemoved(r) || placement.Alive(st, r.GetServerId()) {
			return false
		}
		left++
	}
	return left > 0
}

// ConnectVolume attaches a volume to this server, and sends its NBD URI. The volume stays attached until ctx is done.
func (s Service) ConnectVolume(
	ctx context.Context, req *argonv1.ConnectVolumeRequest, stream resource.Sender[argonv1.ConnectVolumeResponse],
) error {
	if st := s.Env.View.State(); record.Confined(st.Servers.Get(s.Env.ServerID)) {
		return resource.Errorf(resource.ReasonNotAllowed,
			"a server without the vote role cannot connect volumes: run the command on %s", resource.VoterNames(st))
	}
	release, err := includeInView(ctx, s.Env, req.GetName())
	if err != nil {
		return err
	}
	defer release()
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	v, ok := resource.ByName(&st.Volumes, req.GetName())
	if !ok {
		return resource.NotFound("volume", req.GetName())
	}
	if err := errors.Join(CheckFree(st, v, "cannot connect"), CheckImportComplete(v)); err != nil {
		return err
	}
	return whileWritable(ctx, s.Env, v.GetMeta(), func(attached context.Context, c resource.Connection) error {
		if err := stream.Send(&argonv1.ConnectVolumeResponse{Uri: c.URI()}); err != nil {
			return err
		}
		if <-attached.Done(); ctx.Err() != nil {
			return nil // The client has disconnected.
		}
		return attached.Err()
	})
}

// includeInView keeps a volume's record in this server's cached copy of the catalog until release
// is called, even if the volume is stored only on other servers.
func includeInView(ctx context.Context, env *resource.Env, name string) (release func(), err error) {
	bounded, cancel := env.Store.WithTimeout(ctx)
	defer cancel()
	v, err := env.Store.Volumes.ByNameIn(bounded, resource.ProjectFrom(ctx), name)
	if errors.Is(err, catalog.ErrNotFound) {
		return nil, resource.NotFound("volume", name)
	}
	if err == nil {
		release, err = env.View.Include(bounded, v.GetMeta().GetId())
	}
	if err != nil {
		return nil, resource.QuorumError(ctx, err)
	}
	return release, nil
}
