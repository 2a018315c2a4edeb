package host

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/dustin/go-humanize"
	"github.com/google/renameio/v2"
	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/record"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// This file adds disks, and gives them up.

// leastDisk is the size of the smallest one, in bytes.
const leastDisk = 1 << 30

// Look says in a line what is at a path, and whether it is a device; or why it can't be a disk.
func (d *Disks) Look(ctx context.Context, path string) (found string, device bool, err error) {
	var st unix.Stat_t
	if !filepath.IsAbs(path) {
		return "", false, errors.New("give its whole path")
	}
	if err := unix.Stat(path, &st); err != nil {
		return "", false, err
	}
	device = st.Mode&unix.S_IFMT == unix.S_IFBLK
	on, kind, empty := st.Dev, "directory", emptyDirectory
	if device {
		on, kind, empty = st.Rdev, "device", emptyDevice
	} else if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return "", false, errors.New("it is neither a block device nor a directory")
	}
	for _, disk := range d.All() {
		if !disk.Missing() && disk.device == on {
			return "", false, fmt.Errorf("that is on disk %s already: give another device, or a file system of its own", disk.Name())
		}
	}
	size, err := empty(ctx, path)
	if err == nil && size < leastDisk {
		err = fmt.Errorf("it has %s, and a disk needs %s at least", humanize.IBytes(uint64(size)), humanize.IBytes(leastDisk))
	}
	found = fmt.Sprintf("an empty %s of %s", kind, humanize.IBytes(uint64(size)))
	if device {
		found += " (" + hardwareOf(sysOf(on)).String() + ")"
	}
	return found, device, err
}

// emptyDirectory returns the size of its file system in bytes, unless something is in it.
func emptyDirectory(_ context.Context, path string) (int64, error) {
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		if e.Name() != "lost+found" {
			return 0, fmt.Errorf("it has %.40q in it: give an empty directory", e.Name())
		}
	}
	_, total, errRoom := RoomIn(path)
	return int64(total), cmp.Or(err, errRoom)
}

// Add makes a disk of what Look does not refuse. A device gets XFS with reflinks. use is called before
// anybody else sees the disk.
func (d *Disks) Add(ctx context.Context, path, class string, use func(*Disk)) (name string, err error) {
	d.changing.Lock()
	defer d.changing.Unlock()
	a := added{Name: fmt.Sprint("d", d.list.Count+1), Root: path, ID: uuid.NewString(), Class: class}
	if _, a.Device, err = d.Look(ctx, path); err != nil {
		return "", err
	}
	if a.Device {
		ctx := context.WithoutCancel(ctx) // half a file system would be refused the next time
		a.Root = filepath.Join(d.dir, a.Name)
		if _, err := output(ctx, "xfsprogs", "mkfs.xfs", "-q", "-L", "argon", "-m", "reflink=1,uuid="+a.ID, path); err != nil {
			return "", err
		}
		if err := a.mount(ctx, path); err != nil {
			return "", err
		}
	}
	err = cmp.Or(os.Mkdir(a.volumes(), 0o700), keep(a.mark(), nil))
	disk := d.open(a)
	if a.Hardware = disk.hardware.String(); err == nil {
		err = d.write(diskList{d.list.Count + 1, append(slices.Clone(d.list.Disks), a)})
	}
	if err != nil {
		a.release()
		return "", err
	}
	use(disk)
	d.take(disk)
	return a.Name, nil
}

func (d *Disks) write(list diskList) error {
	text, err := json.MarshalIndent(list, "", "  ")
	if err := cmp.Or(err, os.MkdirAll(d.dir, 0o700), keep(d.listPath(), text)); err != nil {
		return fmt.Errorf("writing the list of disks: %w", err)
	}
	d.list = list
	return nil
}

// keep writes a file that survives a power cut, whole or not at all. Its directory may be as new.
func keep(path string, data []byte) error {
	dir := filepath.Dir(path)
	if err := renameio.WriteFile(path, data, 0o600, renameio.WithTempDir(dir)); err != nil {
		return err
	}
	return cmp.Or(layer.OS{}.SyncDir(dir), layer.OS{}.SyncDir(filepath.Dir(dir)))
}

// GiveUp takes a disk off the list, calls end, and lets go of it. A disk that has a problem is not waited for:
// it may never answer.
func (d *Disks) GiveUp(name string, end func()) error {
	d.changing.Lock()
	defer d.changing.Unlock()
	all := d.All()
	i := slices.IndexFunc(all, func(disk *Disk) bool { return disk.Name() == name })
	if i <= 0 {
		return nil
	}
	disk := all[i]
	if err := d.write(diskList{d.list.Count, slices.Delete(slices.Clone(d.list.Disks), i-1, i)}); err != nil {
		return err
	}
	if release := func() { end(); disk.added.release() }; record.Works(disk.State()) {
		release()
	} else {
		go release()
	}
	d.set(slices.Delete(all, i, i+1))
	return nil
}

// release unmounts a device, and leaves a directory as it was found. It deletes no replica.
func (a added) release() {
	if a.Device {
		_, _ = unix.Unmount(a.Root, unix.MNT_DETACH), os.Remove(a.Root)
	} else if a.present() == nil {
		_, _, _ = os.Remove(a.mark()), os.RemoveAll(filepath.Join(a.volumes(), ".try")), os.Remove(a.volumes())
	}
}
