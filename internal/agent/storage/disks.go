package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/volume/disks"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// Disks is the set of this server's disks, each with a replica store.
type Disks struct {
	host     *disks.Disks
	replicas replica.Disks
	options  replica.Options
	// adding serializes Add and the unlocking of disks, both of which open LUKS volumes.
	adding sync.Mutex
	// found is called for each replica on a newly added disk, before the disk becomes visible.
	found func(volumeID string, replicaID uint32)
}

// DiskOptions configures OpenDisks.
type DiskOptions struct {
	Host      *disks.Disks
	ClusterID string
	// Server is this server's record.
	Server *argonv1.Server
	// LocalDir names the directory of local volumes, which the replica store must leave alone.
	LocalDir string
	// Images holds the base images.
	Images *image.Store
	// Promises enables the replicas' promises. It may be nil.
	Promises *replica.PromiseOptions
	Log      *slog.Logger
}

// OpenDisks opens a replica store on each disk. It fails only if the main disk cannot be opened;
// other disks that fail are marked as lost.
func OpenDisks(ctx context.Context, o DiskOptions) (*Disks, error) {
	boot, err := host.BootID()
	if err != nil {
		return nil, err
	}
	d := &Disks{host: o.Host, options: replica.Options{
		FS: layer.OS{}, Other: o.LocalDir, ClusterID: o.ClusterID, BootID: boot,
		ReserveBytes: host.ReservedBytes, Images: o.Images.Path, InitialIncarnation: randomIncarnation,
		Promises: o.Promises, Log: o.Log,
	}}
	o.Host.Claim(ctx, disks.Owner{ClusterID: o.ClusterID, ServerID: o.Server.GetMeta().GetId()}, o.Server.GetDisks())
	all := o.Host.All()
	for _, disk := range all {
		disk.CountChecksumErrors(record.Disk(o.Server, disk.Name()).GetChecksumErrors())
	}
	d.options.OnImageMismatch = func(id string) {
		all[0].CountChecksumErrors(1)
		o.Images.MarkSuspect(id)
	}
	if err := d.open(all[0]); err != nil {
		return nil, err
	}
	for _, disk := range all[1:] {
		d.openOrLose(disk)
	}
	return d, nil
}

// randomIncarnation returns a random incarnation number from a range that makes collisions
// negligible and leaves headroom for increments.
func randomIncarnation() uint64 { return rand.Uint64N(1<<63-1) + 1 }

// Replicas returns the replica stores of all disks.
func (d *Disks) Replicas() *replica.Disks { return &d.replicas }

// OnFound registers a function that is called for each replica on a disk that is added later. It
// must be called before the first Add.
func (d *Disks) OnFound(found func(volumeID string, replicaID uint32)) { d.found = found }

func (d *Disks) open(disk *disks.Disk) error {
	options := d.options
	options.Dir = disk.Path()
	options.Failed = func() {
		if len(d.host.All()) > 1 { // the server's only disk stays in use, so that the replica can at least be rebuilt
			disk.RecordIOError()
		}
	}
	options.OnMismatch = func() { disk.CountChecksumErrors(1) }
	store, err := replica.Open(options)
	if err != nil {
		return err
	}
	disk.SetHooks(store.Suspend, store.Resume, store.Stalled)
	d.replicas.Add(disk.Name(), store)
	if d.found != nil {
		for _, r := range store.List() {
			d.found(r.VolumeID, r.ReplicaID)
		}
	}
	return nil
}

func (d *Disks) openOrLose(disk *disks.Disk) {
	if disk.Missing() {
		return
	}
	if err := d.open(disk); err != nil {
		disk.MarkMissing(err.Error())
	}
}

// inspect refuses a disk if any replica on it also exists on another disk
// of this server.
func (d *Disks) inspect(ctx context.Context, path string) (*argonv1.AddDiskResponse, error) {
	found, err := d.host.Inspect(ctx, path)
	for _, r := range found.GetReplicas() {
		if other := d.replicas.Of(r.GetVolumeId(), r.GetReplicaId()); other != "" && other != found.GetDisk() {
			return nil, fmt.Errorf("replica %d of volume ID %s is also on disk %s: "+
				"to add the same disk again, restart the server; add a different disk to another server",
				r.GetReplicaId(), r.GetVolumeId(), other)
		}
	}
	return found, err
}

// Add implements resource.Disks.
func (d *Disks) Add(ctx context.Context, req *argonv1.AddDiskRequest, recorded []*argonv1.Disk) (*argonv1.AddDiskResponse, error) {
	d.adding.Lock()
	defer d.adding.Unlock()
	attach := func(path string) (*argonv1.AddDiskResponse, error) {
		return d.host.Add(ctx, path, req.GetClass(), recorded, d.openOrLose)
	}
	if v := luks.Probe(ctx, req.GetPath(), luks.DiskLabel); v != "" {
		return d.addEncrypted(ctx, req, v, attach)
	}
	found, err := d.inspect(ctx, req.GetPath())
	switch {
	case err != nil:
		return nil, err
	case luks.OpenedAt(req.GetPath()) != "":
		return nil, errors.New("specify the encrypted device, and not its mapping")
	case req.GetEncrypt():
		return encryptAndAdd(ctx, req, found, attach)
	case req.GetDryRun() || found.GetAttached():
		return found, nil
	}
	return attach(req.GetPath())
}

// Disks implements agent/replica.Space.
func (d *Disks) Disks() (list []*argonv1.Disk) {
	for _, disk := range d.host.All() {
		list = append(list, disk.State())
	}
	return list
}

// GiveUp removes a disk from this server and closes the disk's replica store.
func (d *Disks) GiveUp(name string, holdsReplicas bool) error {
	return d.host.Remove(name, holdsReplicas, func() {
		if store := d.replicas.Drop(name); store != nil {
			_ = store.Close() // the disk's data is no longer needed
		}
	})
}
