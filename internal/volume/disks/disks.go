package disks

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/luks"
)

// Disks is the set of a server's disks: the main disk and any added ones. The added disks are
// listed in a file in the server's directory, so that they can be opened before the catalog is
// available. Disks is safe for concurrent use.
type Disks struct {
	// dir is the directory that contains the file listing the added disks, and a mount point for
	// each added device.
	dir string
	log *slog.Logger

	changing sync.Mutex // serializes adding and removing disks; guards list
	list     diskList
	owner    Owner // set once by Claim

	mu      sync.Mutex
	all     []*Disk
	changed chan struct{}
}

type diskList struct {
	// Count is the number of disks ever added.
	Count int         `json:"count"`
	Disks []diskEntry `json:"disks"`
	// Discarded lists the removed disks whose keys the cluster has yet to destroy.
	Discarded []luks.Volume `json:"discarded,omitempty"`
}

// diskEntry is the persistent record of an added disk.
type diskEntry struct {
	Name string `json:"name"`
	// Root is the disk's top-level directory. It contains the replica directory and the label file,
	// whose name includes the disk's ID. If the disk is a device, the ID is the UUID of the file
	// system mounted at Root.
	Root   string `json:"root"`
	ID     string `json:"id"`
	Device bool   `json:"device"`
	// Volume is set if the file system is on a LUKS volume whose key the cluster holds.
	Volume luks.Volume `json:"luks,omitempty"`
	// Class and Hardware are recorded when the disk is added.
	Class    string `json:"class"`
	Hardware string `json:"hardware"`
}

func (a diskEntry) labelPath() string { return filepath.Join(a.Root, labelPrefix+a.ID) }
func (a diskEntry) volumes() string   { return filepath.Join(a.Root, "volumes") }

var errGone = errors.New("the disk is missing: reconnect it and restart the server, or replace it if it is lost")

// present returns an error unless this disk is available at its Root path. For example, it fails if
// the disk is unmounted and Root is only an empty mount point.
func (a diskEntry) present() error {
	if a.ID == "" {
		return nil
	}
	_, err := os.Stat(a.labelPath())
	if errors.Is(err, fs.ErrNotExist) {
		return errGone
	}
	return err
}

// mount mounts a device's file system at Root.
func (a diskEntry) mount(ctx context.Context, source string) error {
	if err := os.MkdirAll(a.Root, 0o700); err != nil {
		return err
	}
	_, err := runTool(ctx, "mount", "mount", "-t", "xfs", "-o", "noatime,nodev,nosuid", source, a.Root)
	return err
}

// MountDir returns the directory that holds the mount points of the additional disks. See OpenDisks for main.
func MountDir(main string) string { return filepath.Join(filepath.Dir(main), "disks") }

// OpenDisks finds and mounts a server's disks. The main argument is the path of the main disk
// inside the server's directory. A missing disk does not cause an error. That disk's health state
// reports the problem instead.
func OpenDisks(ctx context.Context, main string, log *slog.Logger) (*Disks, error) {
	d := &Disks{dir: MountDir(main), log: log, changed: make(chan struct{}, 1)}
	first, err := OpenDisk(main, log)
	if err != nil {
		return nil, err
	}
	d.register(first)
	text, err := os.ReadFile(d.listPath())
	if errors.Is(err, fs.ErrNotExist) {
		return d, nil
	}
	if err := cmp.Or(err, json.Unmarshal(text, &d.list)); err != nil {
		return nil, fmt.Errorf("read %s: %w", d.listPath(), err)
	}
	for _, a := range d.list.Disks {
		if a.Device && a.Volume == "" && errors.Is(a.present(), errGone) {
			if err := a.mount(ctx, "UUID="+a.ID); err != nil {
				log.Error("failed to mount disk", "disk", a.Name, "err", err)
			}
		}
		d.register(d.open(a))
	}
	return d, nil
}

func (d *Disks) listPath() string { return filepath.Join(d.dir, "list.json") }

func (d *Disks) open(a diskEntry) *Disk {
	disk := newDisk(a.volumes(), d.log)
	disk.entry = a
	var st unix.Stat_t
	if err := cmp.Or(a.present(), unix.Stat(a.volumes(), &st)); err != nil {
		disk.MarkMissing(err.Error())
	} else {
		disk.identify(st.Dev)
	}
	return disk
}

// register makes a disk visible, in place of a missing one with the same name.
func (d *Disks) register(disk *Disk) {
	disk.peerLatency = func() (least time.Duration) {
		for _, other := range d.All() {
			other.mu.Lock()
			if each := other.latency.recent; other != disk && each > 0 && (least == 0 || each < least) {
				least = each
			}
			other.mu.Unlock()
		}
		return least
	}
	all := d.All()
	if i := slices.IndexFunc(all, func(old *Disk) bool { return old.Name() == disk.Name() }); i >= 0 {
		d.set(slices.Replace(all, i, i+1, disk))
	} else {
		d.set(append(all, disk))
	}
}

func (d *Disks) set(all []*Disk) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all = all
	select {
	case d.changed <- struct{}{}:
	default:
	}
}

// All returns the disks, starting with the main one.
func (d *Disks) All() []*Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.all)
}

// Run monitors each disk until it is removed or ctx is done.
func (d *Disks) Run(ctx context.Context) error {
	var watchers sync.WaitGroup
	defer watchers.Wait()
	watched := map[*Disk]context.CancelFunc{}
	for {
		all := d.All()
		for _, disk := range all {
			if watched[disk] == nil {
				ctx, cancel := context.WithCancel(ctx)
				watched[disk] = cancel
				watchers.Go(func() { _ = disk.Run(ctx) })
				watchers.Go(func() { disk.watchSMART(ctx) })
			}
		}
		for disk, cancel := range watched {
			if !slices.Contains(all, disk) {
				cancel()
				delete(watched, disk)
			}
		}
		select {
		case <-d.changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// Measure returns the usage of the main disk and of every healthy added disk.
func (d *Disks) Measure() (list []*argonv1.DiskUsage) {
	for i, disk := range d.All() {
		var st unix.Statfs_t
		if i > 0 && !record.DiskHealthy(disk.State()) || unix.Statfs(disk.path, &st) != nil {
			continue
		}
		u := &argonv1.DiskUsage{Name: disk.Name(), FreeBytes: st.Bavail * uint64(st.Bsize), TotalBytes: host.UsableBytes(&st)}
		disk.mu.Lock()
		u.BusyPercent = uint32(disk.latency.busy*10) * 10 // Round down to 10% steps so that an idle server has no changes to report.
		u.DailyBytes = disk.growth.daily(reading{time.Now(), u.GetTotalBytes() - u.GetFreeBytes()})
		disk.mu.Unlock()
		list = append(list, u)
	}
	return list
}
