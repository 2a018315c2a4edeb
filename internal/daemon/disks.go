package daemon

import (
	"context"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/image"
	hostdisks "github.com/argon-cluster/argon/internal/volume/disks"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// disks are this server's, each with a store of replicas.
type disks struct {
	host     *hostdisks.Disks
	replicas replica.Disks
	options  replica.Options
	// found is told of the replicas on a disk that is added, before the disk becomes visible.
	found func(volumeID string, replicaID uint32)
}

// openDisks fails only for the main disk: any other is one of several.
func (s *server) openDisks(ctx context.Context, clusterID string, own *argonv1.Server, images *image.Store) (*disks, error) {
	boot, err := bootID()
	if err != nil {
		return nil, err
	}
	d := &disks{host: s.disks, options: replica.Options{
		FS: layer.OS{}, Other: localDir, ClusterID: clusterID, BootID: boot,
		ReserveBytes: host.KeepFree, Images: images.Path, Number: anyIncarnation, Log: s.Log,
	}}
	s.disks.Claim(ctx, hostdisks.Owner{ClusterID: clusterID, ServerID: own.GetMeta().GetId()}, own.GetDisks())
	all := s.disks.All()
	if err := d.open(all[0]); err != nil {
		return nil, err
	}
	for _, disk := range all[1:] {
		d.openOrLose(disk)
	}
	return d, nil
}

func (d *disks) open(disk *hostdisks.Disk) error {
	options := d.options
	options.Dir = disk.Path()
	options.Failed = func() {
		if len(d.host.All()) > 1 { // the only one is needed, if only to make that replica anew
			disk.Failed()
		}
	}
	store, err := replica.Open(options)
	if err != nil {
		return err
	}
	disk.UsedBy(store.Suspend, store.Resume, store.Owes)
	d.replicas.Add(disk.Name(), store)
	if d.found != nil {
		for _, r := range store.List() {
			d.found(r.VolumeID, r.ReplicaID)
		}
	}
	return nil
}

func (d *disks) openOrLose(disk *hostdisks.Disk) {
	if disk.Missing() {
		return
	}
	if err := d.open(disk); err != nil {
		disk.Lose(err.Error())
	}
}

// Inspect implements rpc.Disks. It refuses a disk whose replicas would shadow those of another disk here.
func (d *disks) Inspect(ctx context.Context, path string) (*argonv1.AddDiskResponse, error) {
	found, err := d.host.Inspect(ctx, path)
	for _, r := range found.GetReplicas() {
		if other := d.replicas.Of(r.GetVolumeId(), r.GetReplicaId()); other != "" && other != found.GetDisk() {
			return nil, fmt.Errorf("replica %d of volume ID %s is also on disk %s: if this is that disk, restart the server; otherwise add it to another server", r.GetReplicaId(), r.GetVolumeId(), other)
		}
	}
	return found, err
}

// Add implements rpc.Disks.
func (d *disks) Add(ctx context.Context, path, class string, recorded []*argonv1.Disk) (*argonv1.AddDiskResponse, error) {
	return d.host.Add(ctx, path, class, recorded, d.openOrLose)
}

// Disks implements agent/replica.Space.
func (d *disks) Disks() (list []*argonv1.Disk) {
	for _, disk := range d.host.All() {
		list = append(list, disk.State())
	}
	return list
}

// GiveUp implements agent/replica.Space.
func (d *disks) GiveUp(name string) error {
	return d.host.GiveUp(name, func() {
		if store := d.replicas.Drop(name); store != nil {
			_ = store.Close() // nothing there is needed
		}
	})
}
