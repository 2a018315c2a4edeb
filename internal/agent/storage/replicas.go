package storage

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/meter"
	agentreplica "github.com/argon-cluster/argon/internal/agent/replica"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// Replicas gives the agent access to the replicas on this server's disks.
type Replicas struct {
	volume.Store
	volume.Layered
	disks *replica.Disks
	// leftovers is a directory with an empty marker file for each replica that awaits deletion. The
	// directory is in the server's data directory, so that it is on a different disk from the
	// replica whenever possible. A marker file is named VOLUME.REPLICA.DISK, or VOLUME.REPLICA for
	// a replica on the main disk.
	leftovers string
}

// NewReplicas returns an implementation of agentreplica.Storage. The leftovers argument is the
// directory in which it records the replicas that are waiting to be deleted.
func NewReplicas(store volume.Store, layered volume.Layered, disks *Disks, leftovers string) Replicas {
	return Replicas{store, layered, disks.Replicas(), leftovers}
}

// Disk implements agentreplica.Storage. Local volumes are always on the main disk.
func (r Replicas) Disk(volumeID string, replicaID uint32) string {
	return cmp.Or(r.disks.Of(volumeID, replicaID), record.MainDisk)
}

func (r Replicas) markerPath(l agentreplica.Leftover) string {
	name := fmt.Sprintf("%s.%d", l.VolumeID, l.ReplicaID)
	if l.Disk != record.MainDisk {
		name += "." + l.Disk
	}
	return filepath.Join(r.leftovers, name)
}

// MarkLeftover implements agentreplica.Storage.
func (r Replicas) MarkLeftover(l agentreplica.Leftover) error {
	if err := os.WriteFile(r.markerPath(l), nil, 0o600); err != nil {
		return fmt.Errorf("mark replica for deletion: %w", err)
	}
	return nil
}

// Leftovers implements agentreplica.Storage.
func (r Replicas) Leftovers() (list []agentreplica.Leftover, err error) {
	entries, err := os.ReadDir(r.leftovers)
	if err != nil {
		return nil, fmt.Errorf("list replicas marked for deletion: %w", err)
	}
	for _, e := range entries {
		volumeID, rest, _ := strings.Cut(e.Name(), ".")
		number, disk, _ := strings.Cut(rest, ".")
		if id, err := strconv.ParseUint(number, 10, 32); err == nil {
			list = append(list, agentreplica.Leftover{VolumeID: volumeID, ReplicaID: uint32(id), Disk: cmp.Or(disk, record.MainDisk)})
		}
	}
	return list, nil
}

// RemoveLeftover implements agentreplica.Storage.
func (r Replicas) RemoveLeftover(l agentreplica.Leftover) error {
	if err := r.Remove(l.VolumeID, l.ReplicaID); err != nil {
		return err
	}
	if err := os.Remove(r.markerPath(l)); err != nil {
		return fmt.Errorf("remove replica deletion marker: %w", err)
	}
	return nil
}

// Space measures this server's disk; see agentreplica.Space.
type Space struct {
	disks  *Disks
	store  volume.Store
	images string // image directory
	work   *meter.Meter
	shares func() []*argonv1.ShareUsage
}

// NewSpace returns an implementation of agentreplica.Space. The images argument is the directory of
// the image store. If the meter is nil, workloads are not measured. The shares
// function returns the usage of the shares that the server serves.
func NewSpace(disks *Disks, store volume.Store, images string, work *meter.Meter, shares func() []*argonv1.ShareUsage) Space {
	return Space{disks, store, images, work, shares}
}

// Disks implements agentreplica.Space.
func (s Space) Disks() []*argonv1.Disk { return s.disks.Disks() }

// Retire implements agentreplica.Space.
func (s Space) Retire(name string, holdsReplicas bool) error {
	return s.disks.GiveUp(name, holdsReplicas)
}

// Measure implements agentreplica.Space.
func (s Space) Measure() (*argonv1.Usage, error) {
	u := &argonv1.Usage{ReserveBytes: host.ReservedBytes, Disks: s.disks.host.Measure(), Shares: s.shares()}
	u.Replicas = MeasureReplicas(s.store)
	var err error
	if s.work != nil {
		u.LinkBytesPerSecond = s.work.LinkSpeed()
		if u.Workloads, err = s.work.Measure(); err != nil {
			return nil, err
		}
	}
	u.ImagesBytes, err = diskUsage(s.images)
	return u, err
}

// MeasureReplicas returns the usage of a store's replicas on this server.
func MeasureReplicas(store volume.Store) (usage []*argonv1.ReplicaUsage) {
	list := store.List()
	for _, volumeID := range slices.Sorted(maps.Keys(list)) { // placement.ReplicaUsage relies on this order.
		for _, id := range slices.Sorted(slices.Values(list[volumeID])) {
			used, err := store.Used(volumeID, id)
			if err != nil {
				continue // removed concurrently
			}
			usage = append(usage, &argonv1.ReplicaUsage{
				VolumeId: volumeID, ReplicaId: id, UsedBytes: used.Bytes, SnapshotBytes: used.Snapshots,
				FlattenedBytes: used.Flattened, BaseDamaged: used.BaseDamaged,
			})
		}
	}
	return usage
}

// diskUsage returns the disk space allocated to the files in a directory.
func diskUsage(dir string) (uint64, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return 0, fmt.Errorf("measure image disk usage: %w", err)
	}
	var sum uint64
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			continue // removed concurrently
		}
		if st, ok := info.Sys().(*syscall.Stat_t); ok {
			sum += uint64(st.Blocks) * 512
		}
	}
	return sum, nil
}
