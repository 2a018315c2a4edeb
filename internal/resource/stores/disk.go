package stores

import (
	"context"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/diskkeys"
	"github.com/argon-cluster/argon/internal/schedule/cephlayout"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
)

// AddDisk adds an empty device to a deployed store. The device's server formats it afterwards. A
// forwarded request with attach_only only inspects a device of this server.
func (s Service) AddDisk(ctx context.Context, req *argonv1.AddDiskRequest) (*argonv1.AddDiskResponse, error) {
	if req.GetClass() != "" {
		return nil, classError()
	}
	if req.GetRecoveryKey() != "" {
		return nil, resource.Invalidf("a Ceph store takes only empty devices, so a recovery key does not apply")
	}
	if req.GetAttachOnly() {
		return s.inspectDevice(ctx, req)
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	store, err := editable(st, req.GetStore())
	if err != nil {
		return nil, err
	}
	req.Encrypt = req.GetEncrypt() || cephrecord.Encrypted(store)
	disk, err := s.inspect(ctx, st, req)
	if err != nil {
		return nil, err
	}
	res := &argonv1.AddDiskResponse{Found: "an empty device", Formats: true, SizeBytes: disk.GetSizeBytes()}
	if req.GetDryRun() {
		return res, appendDisk(store, disk)
	}
	err = s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		next, err := editable(st, req.GetStore())
		if err != nil {
			return err
		}
		if res.RecoveryKey, err = s.createKey(ctx, st, txn, disk); err != nil {
			return err
		}
		err = appendDisk(next, disk)
		s.Env.SetChangedBy(ctx, st, next.GetMeta())
		txn.Put(next)
		return err
	})
	res.Disk, res.KeyId = cephrecord.OSDName(disk), disk.GetKeyId()
	return res, err
}

func classError() error { return resource.Invalidf("the disks of a Ceph store have no class") }

// inspect returns the entry for a new disk if the server and the device are suitable.
func (s Service) inspect(ctx context.Context, st *catalog.State, req *argonv1.AddDiskRequest) (*argonv1.CephDisk, error) {
	server, ok := resource.ByName(&st.Servers, req.GetServer())
	if !ok {
		return nil, resource.NotFound(catalog.KindServer, req.GetServer())
	}
	if err := cephlayout.CheckServer(st, server); err != nil {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s cannot run Ceph: %w", resource.Object{
			Kind: catalog.KindServer, Name: req.GetServer(),
		}, err)
	}
	id, call := server.GetMeta().GetId(), s.inspectDevice
	if id != s.Env.ServerID {
		peer, err := s.Env.Peers.Servers(id)
		if err != nil {
			return nil, err
		}
		call = peer.AddDisk
	}
	found, err := call(ctx, &argonv1.AddDiskRequest{
		Store: req.GetStore(), Server: req.GetServer(), Path: req.GetPath(), Encrypt: req.GetEncrypt(), AttachOnly: true, DryRun: true,
	})
	if err != nil {
		return nil, err
	}
	disk := &argonv1.CephDisk{
		Uuid: uuid.NewString(), ServerId: id, Path: req.GetPath(), SizeBytes: found.GetSizeBytes(),
		Phase: cephrecord.OSDFormatting,
	}
	if req.GetEncrypt() {
		disk.KeyId, err = string(luks.NewVolume()), resource.CheckEncryptionSupported(st)
	}
	return disk, err
}

// createKey stores and returns a new key if the disk must be encrypted.
func (s Service) createKey(ctx context.Context, st *catalog.State, txn *catalog.Txn, disk *argonv1.CephDisk) (string, error) {
	if disk.GetKeyId() == "" {
		return "", nil
	}
	key := luks.NewKey()
	return string(key), diskkeys.Put(ctx, s.Env, st, txn, disk.GetServerId(), luks.Volume(disk.GetKeyId()), key)
}

func (s Service) inspectDevice(ctx context.Context, req *argonv1.AddDiskRequest) (*argonv1.AddDiskResponse, error) {
	size, err := deploy.CheckDevice(ctx, req.GetPath())
	if err == nil && req.GetEncrypt() {
		err = luks.CheckSupported()
	}
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s: %w", resource.Object{
			Kind: catalog.KindServer, Name: req.GetServer(),
		}, err)
	}
	return &argonv1.AddDiskResponse{SizeBytes: size}, nil
}

// appendDisk numbers a disk and adds it to a store's record. The path of a formatted disk may be
// reused, because a replacement often gets the name of the failed device.
func appendDisk(store *catalogv1.Store, disk *argonv1.CephDisk) error {
	name, d := store.GetMeta().GetName(), store.GetDeployment()
	if d == nil {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s is an external Ceph cluster, whose disks Argon does not manage", subject(name))
	}
	for _, other := range cephrecord.OSDsOn(store, disk.GetServerId()) {
		if other.GetPath() == disk.GetPath() && other.GetPhase() == cephrecord.OSDFormatting {
			return resource.Invalidf("%s: device %s is already being added", subject(name), disk.GetPath())
		}
	}
	disk.Osd = d.GetNextOsd()
	d.Disks = append(d.Disks, disk)
	d.NextOsd++
	return nil
}

// IsOSD reports whether a disk name refers to a disk of the deployed store.
func IsOSD(disk string) bool { return strings.HasPrefix(disk, "osd.") }

// SetDisk starts or cancels the removal of a disk of the deployed store.
func (s Service) SetDisk(ctx context.Context, req *argonv1.SetDiskRequest) error {
	if req.Class != nil {
		return classError()
	}
	return s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		server, ok := resource.ByName(&st.Servers, req.GetName())
		if !ok {
			return resource.NotFound(catalog.KindServer, req.GetName())
		}
		next := proto.CloneOf(cephrecord.DeployedStore(st))
		disks := cephrecord.OSDsOn(next, server.GetMeta().GetId())
		i := slices.IndexFunc(disks, func(d *argonv1.CephDisk) bool { return cephrecord.OSDName(d) == req.GetDisk() })
		if i < 0 {
			return resource.NotFound("disk", req.GetDisk())
		}
		if err := resource.CheckRevision(catalog.KindServer, server.GetMeta(), req); err != nil || req.Leaving == nil {
			return err
		}
		disks[i].Leaving = req.GetLeaving()
		s.Env.SetChangedBy(ctx, st, next.GetMeta())
		txn.Put(next)
		if req.GetLeaving() {
			return checkDataServers(st, next)
		}
		if disks[i].GetPhase() >= cephrecord.OSDStopping {
			return resource.Errorf(resource.ReasonBeingRemoved,
				"disk %s is already being destroyed: add it again afterwards", req.GetDisk())
		}
		return nil
	})
}

// checkDataServers returns an error unless a deployed store has a server for each replica.
func checkDataServers(st *catalog.State, s *catalogv1.Store) error {
	name, replicas := s.GetMeta().GetName(), int(s.GetDeployment().GetReplicas())
	if replicas < 1 || replicas > resource.MaxReplicas {
		return resource.Invalidf("%s: invalid number of replicas %d (want 1 to %d)", subject(name), replicas, resource.MaxReplicas)
	}
	if servers := len(cephlayout.DataServers(st, s)); servers < replicas {
		return resource.Errorf(resource.ReasonNoCapacity,
			"%s would have disks on %s, too few for %s: add a disk first, or keep fewer replicas",
			subject(name), english.Plural(servers, "server", ""), english.Plural(replicas, "replica", ""))
	}
	return nil
}

// CheckEvacuation returns an error if the deployed store cannot do without a server, which st marks as evacuating.
func CheckEvacuation(st *catalog.State, serverID string) error {
	if store := cephrecord.DeployedStore(st); len(cephrecord.OSDsOn(store, serverID)) > 0 {
		return checkDataServers(st, store)
	}
	return nil
}
