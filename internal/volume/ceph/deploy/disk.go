package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

const (
	// MinDiskBytes is the size of the smallest device that can become an OSD.
	MinDiskBytes = 2 << 30
	// headBytes is the length of the region at the start of a device that must be zero before the
	// device is formatted, and that is zeroed when the device is released.
	headBytes = 1 << 20
)

// Disk is a block device that holds one BlueStore OSD.
type Disk struct {
	// Number and UUID identify the OSD. The UUID is also in the device's label.
	Number uint32
	UUID   string
	// Path is the device's path at the time when it was added.
	Path string
	// Volume, if set, is the LUKS volume between the OSD and the device, and Keys has its key.
	Volume luks.Volume
	Keys   luks.KeyStore
}

// Daemon returns the disk's OSD.
func (d Disk) Daemon() Daemon { return Daemon{OSD, strconv.FormatUint(uint64(d.Number), 10)} }

// CheckDevice returns the size of a block device, or an error if the device is in use, holds data or
// is too small for an OSD.
func CheckDevice(ctx context.Context, path string) (size uint64, err error) {
	f, err := openDevice(path, os.O_RDONLY)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	end, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return 0, err
	}
	if end < MinDiskBytes {
		return 0, fmt.Errorf("device %s is too small: %s (want at least %s)",
			path, humanize.IBytes(uint64(end)), humanize.IBytes(MinDiskBytes))
	}
	out, err := exec.CommandContext(ctx, "wipefs", "--no-act", "--noheadings", "--output", "TYPE", path).Output()
	if err != nil {
		return 0, fmt.Errorf("probe device %s with wipefs: %w", path, err)
	}
	if signatures := slices.Compact(strings.Fields(string(out))); len(signatures) > 0 {
		return 0, fmt.Errorf("device %s holds data (%s)", path, strings.Join(signatures, ", "))
	}
	head := make([]byte, headBytes)
	if _, err := f.ReadAt(head, 0); err != nil {
		return 0, err
	}
	if len(bytes.TrimLeft(head, "\x00")) > 0 {
		return 0, fmt.Errorf("device %s holds data (its first MiB is not zeroed)", path)
	}
	return uint64(end), nil
}

// openDevice opens a block device exclusively.
func openDevice(path string, flag int) (*os.File, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !filepath.IsAbs(path) || info.Mode().Type() != fs.ModeDevice {
		return nil, fmt.Errorf("%s is not the absolute path of a block device", path)
	}
	f, err := os.OpenFile(path, flag|unix.O_EXCL, 0)
	if errors.Is(err, unix.EBUSY) {
		return nil, fmt.Errorf("device %s is in use", path)
	}
	return f, err
}

// isAt reports whether the device at path has the disk's BlueStore label.
func (d Disk) isAt(path string) bool {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	want := "bluestore block device\n" + d.UUID + "\n"
	label := make([]byte, len(want))
	_, err = f.ReadAt(label, 0)
	return err == nil && string(label) == want
}

// find returns the path of the device that has the disk's label. Device names can change at a reboot.
func (d Disk) find() (path string, found bool) {
	if d.isAt(d.Path) {
		return d.Path, true
	}
	devices, _ := os.ReadDir("/sys/class/block") // Without sysfs, the disk is reported as missing.
	for _, device := range devices {
		isVolume := strings.HasPrefix(device.Name(), "nbd") // A guest can write any label to its disk.
		if path := filepath.Join("/dev", device.Name()); !isVolume && d.isAt(path) {
			return path, true
		}
	}
	return "", false
}

// Erase destroys the label of a stopped OSD, so that its device can be used again. It never writes to
// a device that lacks the disk's label.
func (d Disk) Erase(ctx context.Context) error {
	if d.Volume != "" {
		return errors.Join(d.Volume.Erase(ctx), d.Keys.Destroy(ctx, d.Volume))
	}
	if path, found := d.find(); found {
		return zeroHead(path)
	}
	return nil
}

func zeroHead(path string) error {
	f, err := openDevice(path, os.O_WRONLY)
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, headBytes))
	return errors.Join(err, f.Sync(), f.Close())
}

// PrepareOSD registers an OSD and formats its device, which must pass CheckDevice. It discards the
// result of an interrupted attempt, so it must not be called for an OSD that has ever run.
func (n Node) PrepareOSD(ctx context.Context, c *cephcli.Client, disk Disk) error {
	d := disk.Daemon()
	return n.prepare(d, func() error {
		if _, err := c.Run(ctx, "ceph", "osd", "new", disk.UUID, d.ID); err != nil {
			return err
		}
		if err := n.createKey(ctx, c, d, Mon, "allow profile osd", Mgr, "allow profile osd", OSD, "allow *"); err != nil {
			return err
		}
		return n.format(ctx, disk)
	})
}

// format creates BlueStore on a disk.
func (n Node) format(ctx context.Context, disk Disk) error {
	d := disk.Daemon()
	path, err := disk.clear(ctx)
	if err != nil {
		return err
	}
	if err := os.Symlink(path, n.path(d, "block")); err != nil {
		return err
	}
	return cephcli.Exec(ctx, n.command(d, "--mkfs", "--osd-uuid", disk.UUID, "--no-mon-config")...)
}

// clear returns the path of an empty device for the OSD. It encrypts the disk's device if that is requested.
func (d Disk) clear(ctx context.Context) (path string, err error) {
	if d.Volume != "" {
		err = d.Volume.Erase(ctx)
	} else if d.isAt(d.Path) {
		err = zeroHead(d.Path)
	}
	if err != nil {
		return "", err
	}
	if _, err := CheckDevice(ctx, d.Path); err != nil || d.Volume == "" {
		return d.Path, err
	}
	key, err := d.Keys.Key(ctx, d.Volume)
	if err != nil {
		return "", err
	}
	return d.Volume.Path(), d.Volume.Create(ctx, d.Path, luks.DiskLabel, key)
}

// Locate points a prepared OSD at the device that currently has its label, after unlocking it.
func (n Node) Locate(ctx context.Context, disk Disk) error {
	if disk.Volume != "" {
		if err := disk.Volume.Unlock(ctx, disk.Keys); err != nil {
			return fmt.Errorf("unlock the device of %s: %w", disk.Daemon(), err)
		}
	}
	link := n.path(disk.Daemon(), "block")
	if disk.isAt(link) {
		return nil
	}
	path, found := disk.find()
	if !found {
		return fmt.Errorf("the device of %s is missing or unreadable", disk.Daemon())
	}
	return renameio.Symlink(path, link)
}
