package disks

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/google/renameio/v2"
	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// This file adds and removes disks.

// minDiskBytes is the minimum size of a disk.
const minDiskBytes = 1 << 30

// Inspect describes what is at a path without changing it: an empty device or directory, an Argon disk with
// its label and replicas, or a disk that is already attached. For anything else it returns an error.
func (d *Disks) Inspect(ctx context.Context, path string) (found *argonv1.AddDiskResponse, err error) {
	var st unix.Stat_t
	if !filepath.IsAbs(path) {
		return nil, errors.New("path must be absolute")
	}
	if err := unix.Stat(path, &st); err != nil {
		return nil, err
	}
	device, on, inspect := st.Mode&unix.S_IFMT == unix.S_IFBLK, st.Dev, d.inspectDirectory
	if device {
		on, inspect = st.Rdev, d.inspectDevice
	} else if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return nil, errors.New("not a block device or a directory")
	}
	for _, disk := range d.All() {
		if disk.Missing() || disk.device != on {
			continue
		}
		if path = filepath.Clean(path); !device && path != disk.path && path != filepath.Dir(disk.path) {
			return nil, fmt.Errorf("path is already on disk %s: specify another device or a separate file system", disk.Name())
		}
		found = &argonv1.AddDiskResponse{Found: "disk " + disk.Name(), Disk: disk.Name(), Attached: true}
		found.Replicas, err = d.scanReplicas(disk.path)
		return found, err
	}
	found = &argonv1.AddDiskResponse{}
	size, err := inspect(ctx, path, found)
	switch {
	case err != nil:
		return nil, err
	case found.GetLabel() != nil:
		found.Found = fmt.Sprintf("an Argon disk of %s with %s",
			humanize.IBytes(uint64(size)), english.Plural(len(found.GetReplicas()), "replica", ""))
	case size < minDiskBytes-luks.HeaderBytes:
		return nil, fmt.Errorf("size %s is below the minimum disk size of %s", humanize.IBytes(uint64(size)), humanize.IBytes(minDiskBytes))
	case device:
		found.Found, found.Formats = "an empty device of "+humanize.IBytes(uint64(size)), true
	default:
		found.Found = "an empty directory of " + humanize.IBytes(uint64(size))
	}
	if device {
		found.Found += " (" + hardwareOf(sysfsDir(on)).String() + ")"
	}
	return found, nil
}

// inspectDevice returns the size in bytes of a device that is empty or an Argon disk.
func (d *Disks) inspectDevice(ctx context.Context, path string, found *argonv1.AddDiskResponse) (int64, error) {
	size, id, err := probeDevice(ctx, path)
	if err == nil && id != "" {
		err = d.describeDevice(ctx, path, id, found)
	}
	return size, err
}

// inspectDirectory checks that a directory is either empty or an Argon disk, and returns the size
// of its file system in bytes.
func (d *Disks) inspectDirectory(_ context.Context, path string, found *argonv1.AddDiskResponse) (int64, error) {
	if err := d.describe(path, found); err != nil {
		return 0, err
	}
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		if e.Name() != "lost+found" && found.GetLabel() == nil {
			return 0, fmt.Errorf("directory contains %.40q: specify an empty directory or the root of an Argon disk", e.Name())
		}
	}
	_, total, errSpace := host.DiskSpace(path)
	return int64(total), cmp.Or(err, errSpace)
}

// Add attaches the device or directory at path, which must pass Inspect. An empty device is
// formatted with XFS, and an existing Argon disk keeps its replicas. The caller passes the disks
// that the catalog records for this server, so that Add does not reuse their names for other disks.
// Add calls the callback with the new disk before the disk becomes visible. It returns the state of
// the attached disk.
func (d *Disks) Add(ctx context.Context, path, class string, recorded []*argonv1.Disk, use func(*Disk)) (*argonv1.AddDiskResponse, error) {
	d.changing.Lock()
	defer d.changing.Unlock()
	found, err := d.Inspect(ctx, path)
	if err != nil || found.GetAttached() {
		return found, err
	}
	label := found.GetLabel()
	a := diskEntry{
		Name: d.nameFor(label, recorded), Root: path, ID: cmp.Or(label.GetId(), uuid.NewString()),
		Class: cmp.Or(class, label.GetClass()), Volume: luks.OpenedAt(path),
	}
	if slices.ContainsFunc(d.All(), func(disk *Disk) bool { return disk.entry.ID == a.ID && disk.used }) {
		return nil, fmt.Errorf("the disk has the same ID as disk %s, which has been in use since this server started: "+
			"to add the same disk again, restart the server", a.Name)
	}
	// Ignore cancellation, because the next attempt would reject a partly created file system.
	if err := d.prepare(context.WithoutCancel(ctx), &a, found); err != nil {
		if label == nil {
			a.release()
		}
		a.unmount()
		return nil, err
	}
	disk := d.open(a)
	use(disk)
	d.register(disk)
	if disk.Missing() {
		return nil, fmt.Errorf("disk %s cannot be used: %s", a.Name, disk.State().GetProblem())
	}
	found.Disk, found.Label = a.Name, d.labelOf(a)
	return found, nil
}

// prepare formats and mounts a device as needed, rescans the replicas, writes the disk's label and
// adds the disk to the disk list.
func (d *Disks) prepare(ctx context.Context, a *diskEntry, found *argonv1.AddDiskResponse) (err error) {
	var st unix.Stat_t
	if err := unix.Stat(a.Root, &st); err != nil {
		return err
	}
	on := st.Dev
	if device := a.Root; st.Mode&unix.S_IFMT == unix.S_IFBLK {
		on, a.Device, a.Root = st.Rdev, true, filepath.Join(d.dir, a.Name)
		if found.GetFormats() {
			if _, err := runTool(ctx, "xfsprogs", "mkfs.xfs", "-q", "-L", fileSystemLabel, "-m", "reflink=1,uuid="+a.ID,
				device); err != nil {
				return err
			}
		}
		if err := a.mount(ctx, device); err != nil {
			return err
		}
	}
	if _, err := os.Stat(sysfsDir(on)); err == nil {
		a.Hardware = hardwareOf(sysfsDir(on)).String()
	}
	// Scan the replicas again. Inspect did not replay the file system's journal, so it may have
	// seen an older state.
	if found.Replicas, err = d.scanReplicas(a.volumes()); err != nil {
		return err
	}
	if err := os.MkdirAll(a.volumes(), 0o700); err != nil {
		return err
	}
	return d.saveEntry(*a)
}

// saveEntry writes a disk's label and stores its entry in the disk list, replacing any earlier
// entry for the same disk.
func (d *Disks) saveEntry(a diskEntry) error {
	if err := d.writeLabel(a); err != nil {
		return err
	}
	return d.listEntry(a)
}

// listEntry is like saveEntry, but does not touch the disk.
func (d *Disks) listEntry(a diskEntry) error {
	others := slices.DeleteFunc(slices.Clone(d.list.Disks), func(old diskEntry) bool { return old.ID == a.ID })
	return d.write(diskList{max(d.list.Count, diskNumber(a.Name)), append(others, a), d.list.Discarded})
}

// nameFor returns the name that the disk previously had on this server. For a new disk, it returns
// a name that has never been used.
func (d *Disks) nameFor(label *argonv1.DiskLabel, recorded []*argonv1.Disk) string {
	for _, a := range d.list.Disks {
		if a.ID == label.GetId() {
			return a.Name
		}
	}
	last := d.list.Count
	for _, r := range recorded {
		listed := slices.ContainsFunc(d.list.Disks, func(a diskEntry) bool { return a.Name == r.GetName() })
		same := r.GetId() == label.GetId() && r.GetId() != ""
		if same && !listed && diskNumber(r.GetName()) > 0 {
			return r.GetName()
		}
		last = max(last, diskNumber(r.GetName()))
	}
	return fmt.Sprint("d", last+1)
}

// diskNumber returns n for the name "dn", and 0 for any other name.
func diskNumber(name string) int {
	n, err := strconv.Atoi(strings.TrimPrefix(name, "d"))
	if err != nil || n < 0 || name != fmt.Sprint("d", n) {
		return 0
	}
	return n
}

func (d *Disks) write(list diskList) error {
	text, err := json.MarshalIndent(list, "", "  ")
	if err = cmp.Or(err, os.MkdirAll(d.dir, 0o700)); err == nil {
		err = writeFileDurably(d.listPath(), text)
	}
	if err != nil {
		return fmt.Errorf("write disk list: %w", err)
	}
	d.list = list
	return nil
}

// writeFileDurably atomically writes a file so that it survives a power failure. Its directory may
// also be newly created.
func writeFileDurably(path string, data []byte) error {
	dir := filepath.Dir(path)
	if err := renameio.WriteFile(path, data, 0o600, renameio.WithTempDir(dir)); err != nil {
		return err
	}
	if err := (layer.OS{}).SyncDir(dir); err != nil {
		return err
	}
	return layer.OS{}.SyncDir(filepath.Dir(dir))
}

// Remove calls the given callback, releases a disk, and deletes it from the server's disk list. An encrypted disk is
// erased unless it holds replicas.
//
// An unhealthy disk may never respond, so for such a disk the callback and the release
// run in the background.
func (d *Disks) Remove(name string, holdsReplicas bool, end func()) error {
	d.changing.Lock()
	defer d.changing.Unlock()
	all := d.All()
	i := slices.IndexFunc(all, func(disk *Disk) bool { return disk.Name() == name })
	if i <= 0 {
		return nil
	}
	disk := all[i]
	list := d.list
	list.Disks = slices.DeleteFunc(slices.Clone(list.Disks), func(a diskEntry) bool { return a.Name == name })
	discard := disk.entry.Volume != "" && !holdsReplicas && !disk.hasReplicaFiles()
	if discard {
		list.Discarded = append(slices.Clip(list.Discarded), disk.entry.Volume)
	}
	release := func() {
		// Releasing a directory deletes its label file, so do not release a directory that another
		// server has adopted.
		if end(); disk.entry.Device || disk.used {
			disk.entry.release()
		}
		if discard && disk.used {
			d.erase(disk)
		}
	}
	if record.DiskHealthy(disk.State()) {
		release()
	} else {
		go release()
	}
	if err := d.write(list); err != nil {
		return err
	}
	d.set(slices.Delete(all, i, i+1))
	return nil
}

// release unmounts the disk if it is a device. If the disk is a directory, release restores the
// directory to its original state. It never deletes replicas.
func (a diskEntry) release() {
	if a.Device {
		a.unmount()
	} else if a.present() == nil {
		_, _, _ = os.Remove(a.labelPath()), os.RemoveAll(filepath.Join(a.volumes(), ".try")), os.Remove(a.volumes())
	}
}
