package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// This file makes disks self-describing. Each added disk has a label file, and each replica on the
// disk has a superblock. With these, a disk can be recognised even if the server's list of disks is
// lost.

const (
	// labelPrefix, followed by the disk's ID, is the name of the label file.
	labelPrefix = "argon-disk-"
	// replicaPattern matches the replicas in a volumes directory.
	replicaPattern = "[^.]*/[0-9]*"
	// fileSystemLabel is the XFS label of the devices that Argon formats.
	fileSystemLabel = "argon"
)

// Owner identifies the server that uses a set of disks.
type Owner struct{ ClusterID, ServerID string }

// Claim records which server owns the disks. It writes a label to each disk in this server's local
// disk list, and stops using any disk that another server has adopted. Claim then reattaches any
// disk that is recorded for this server in the catalog but is missing from the local list. That
// happens, for example, after a restore onto a new system disk. Claim must be called before Run and
// Add.
func (d *Disks) Claim(ctx context.Context, owner Owner, recorded []*argonv1.Disk) {
	d.changing.Lock()
	defer d.changing.Unlock()
	d.owner = owner
	for _, disk := range d.All()[1:] {
		if !disk.Missing() {
			d.claim(disk)
		}
	}
	for _, r := range recorded {
		listed := slices.ContainsFunc(d.list.Disks, func(a diskEntry) bool { return a.Name == r.GetName() || a.ID == r.GetId() })
		if listed || r.GetId() == "" {
			continue
		}
		if err := d.reattach(ctx, r); err != nil {
			d.log.Error("disk recorded in the catalog was not found", "disk", r.GetName(), "err", err)
		}
	}
}

func (d *Disks) claim(disk *Disk) {
	label, err := readLabel(disk.entry.Root)
	if err == nil && !d.owns(label) {
		disk.MarkMissing(record.DiskAdopted)
		disk.entry.unmount()
		return
	}
	if !proto.Equal(label, d.labelOf(disk.entry)) {
		if err := d.writeLabel(disk.entry); err != nil {
			d.log.Warn("failed to label disk", "disk", disk.Name(), "err", err)
		}
	}
}

// owns reports whether a disk with the given label may belong to this server: the label names
// either this server or no server.
func (d *Disks) owns(label *argonv1.DiskLabel) bool {
	return label.GetServerId() == "" || Owner{label.GetClusterId(), label.GetServerId()} == d.owner
}

// reattach finds a disk that is recorded in the catalog. A directory is found at its recorded path,
// and a device is found by its file system's UUID.
func (d *Disks) reattach(ctx context.Context, r *argonv1.Disk) error {
	if uuid.Validate(r.GetId()) != nil || diskNumber(r.GetName()) == 0 || !filepath.IsAbs(r.GetPath()) {
		return errors.New("invalid disk record in the catalog: bad ID, name or path")
	}
	a := diskEntry{Name: r.GetName(), Root: filepath.Dir(r.GetPath()), ID: r.GetId(), Class: r.GetClass(), Hardware: r.GetHardware()}
	mountPoint := filepath.Join(d.dir, a.Name)
	if a.Volume = luks.Volume(r.GetKeyId()); a.Volume != "" { // Unlock does the rest.
		a.Root, a.Device = mountPoint, true
		disk := newDisk(a.volumes(), d.log)
		disk.entry = a
		disk.MarkMissing(errGone.Error())
		d.register(disk)
		return d.listEntry(a)
	}
	if a.Device = a.Root == mountPoint || a.present() != nil; a.Device {
		a.Root = mountPoint
	}
	if a.present() != nil {
		if err := a.mount(ctx, "UUID="+a.ID); err != nil {
			return err
		}
	}
	label, err := readLabel(a.Root)
	if err == nil && !d.owns(label) {
		err = errors.New(record.DiskAdopted)
	}
	if err == nil {
		err = d.saveEntry(a)
	}
	if err != nil {
		a.unmount()
		return err
	}
	d.register(d.open(a))
	return nil
}

func (d *Disks) labelOf(a diskEntry) *argonv1.DiskLabel {
	return &argonv1.DiskLabel{Id: a.ID, ClusterId: d.owner.ClusterID, ServerId: d.owner.ServerID, Name: a.Name, Class: a.Class}
}

func (d *Disks) writeLabel(a diskEntry) error {
	text, err := protojson.MarshalOptions{Multiline: true}.Marshal(d.labelOf(a))
	if err == nil {
		err = writeFileDurably(a.labelPath(), text)
	}
	if err != nil {
		return fmt.Errorf("write label of disk %s: %w", a.Name, err)
	}
	return nil
}

// readLabel reads the label file in a disk's root directory. It returns nil if there is no label
// file. If the file was truncated to zero length, the returned label holds only the disk's ID,
// which is part of the file name.
func readLabel(root string) (*argonv1.DiskLabel, error) {
	entries, err := os.ReadDir(root)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		id, ok := strings.CutPrefix(e.Name(), labelPrefix)
		if !ok || uuid.Validate(id) != nil || !e.Type().IsRegular() {
			continue
		}
		label := &argonv1.DiskLabel{}
		text, err := os.ReadFile(filepath.Join(root, e.Name()))
		if err == nil && len(text) > 0 {
			err = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(text, label)
		}
		if err != nil {
			return nil, fmt.Errorf("read disk label %s: %w", e.Name(), err)
		}
		label.Id = id
		return label, nil
	}
	return nil, nil
}

// describe reads the disk label and the replica list from the given root directory, and stores them
// in the AddDiskResponse. It leaves both unset if the directory is not an Argon disk. A disk that
// used to be a server's main disk has no label, and is recognised by its replicas.
func (d *Disks) describe(root string, found *argonv1.AddDiskResponse) (err error) {
	if found.Label, err = readLabel(root); err != nil {
		return err
	}
	if found.Replicas, err = d.scanReplicas(filepath.Join(root, "volumes")); len(found.GetReplicas()) > 0 {
		found.Label = cmp.Or(found.GetLabel(), &argonv1.DiskLabel{})
	}
	return err
}

// describeDevice is like the describe method, but reads a device that Argon has formatted. It does
// not write to the device.
func (d *Disks) describeDevice(ctx context.Context, path, id string, found *argonv1.AddDiskResponse) error {
	if err := os.MkdirAll(d.dir, 0o700); err != nil {
		return err
	}
	root, err := os.MkdirTemp(d.dir, "inspect-")
	if err != nil {
		return err
	}
	defer diskEntry{Root: root, Device: true}.unmount()
	if _, err := runTool(ctx, "mount", "mount", "-t", "xfs", "-o", "ro,norecovery,nouuid,nodev,nosuid,noexec", path, root); err != nil {
		return fmt.Errorf("cannot read this Argon disk, which may hold the only replica of a volume (try `xfs_repair`): %w", err)
	}
	if err := d.describe(root, found); err != nil {
		return err
	}
	found.Label = cmp.Or(found.GetLabel(), &argonv1.DiskLabel{})
	found.Label.Id = id
	return nil
}

// scanReplicas reads the superblocks of the replicas in a volumes directory. It fails if a replica
// belongs to another cluster.
func (d *Disks) scanReplicas(volumes string) (found []*argonv1.FoundReplica, err error) {
	if info, err := os.Lstat(volumes); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil || !info.IsDir() {
		return nil, cmp.Or(err, fmt.Errorf("%s is not a directory", volumes))
	}
	dirs, err := fs.Glob(os.DirFS(volumes), replicaPattern)
	for _, dir := range dirs {
		sb, err := layer.ReadSuperblock(filepath.Join(volumes, dir))
		switch {
		case errors.Is(err, layer.ErrFormat):
			return nil, fmt.Errorf("replica %s: %w", dir, err)
		case err != nil || dir != fmt.Sprintf("%s/%d", sb.VolumeID, sb.ReplicaID):
			continue
		case sb.ClusterID != d.owner.ClusterID:
			return nil, fmt.Errorf("%w (ID %q), which may have no other copy of the data: add the disk to a server of that cluster",
				volume.ErrForeignDisk, sb.ClusterID)
		}
		found = append(found, replica.Describe(sb))
	}
	return found, err
}

// unmount unmounts the disk's device and removes its mount point. It does nothing if the disk is a
// plain directory.
func (a diskEntry) unmount() {
	if a.Device {
		_, _ = unix.Unmount(a.Root, unix.MNT_DETACH), os.Remove(a.Root)
	}
	if a.Volume != "" {
		_ = a.Volume.Close(context.Background()) // At worst, it stays open until the next boot.
	}
}
