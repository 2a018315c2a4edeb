package disks

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/luks"
)

// This file unlocks and erases the disks whose keys the cluster holds.

// locked reports whether an encrypted disk is out of use, and has not been used since the daemon started.
func (d *Disk) locked() bool {
	return d.entry.Volume != "" && !d.used && d.Missing() && d.State().GetProblem() != record.DiskAdopted
}

// Unlock opens and mounts the locked disks, and calls use for each before it becomes visible. A failure becomes the
// disk's problem. Unlock reports whether one of them may be temporary.
func (d *Disks) Unlock(ctx context.Context, keys luks.KeyStore, use func(*Disk)) (retry bool) {
	d.changing.Lock()
	defer d.changing.Unlock()
	for _, disk := range d.All() {
		if !disk.locked() {
			continue
		}
		switch err := d.unlock(ctx, keys, disk, use); {
		case errors.Is(err, luks.ErrNotFound):
			disk.MarkMissing(errGone.Error())
		case errors.Is(err, luks.ErrWrongKey), errors.Is(err, luks.ErrNoKey):
			disk.MarkMissing(record.DiskLocked)
		case err != nil:
			disk.MarkMissing("cannot unlock the disk: " + err.Error())
			retry = true
		}
	}
	return retry
}

func (d *Disks) unlock(ctx context.Context, keys luks.KeyStore, locked *Disk, use func(*Disk)) error {
	a := locked.entry
	if err := a.Volume.Unlock(ctx, keys); err != nil {
		return err
	}
	if a.present() != nil {
		if err := a.mount(ctx, a.Volume.Path()); err != nil {
			return err
		}
	}
	disk := d.open(a)
	disk.CountChecksumErrors(locked.checksumErrors.Load())
	d.claim(disk)
	use(disk)
	d.register(disk)
	return nil
}

// hasReplicaFiles reports whether a healthy disk has a replica's directory, even if the replica cannot be opened.
func (d *Disk) hasReplicaFiles() bool {
	if !record.DiskHealthy(d.State()) {
		return false // It may hang.
	}
	found, _ := fs.Glob(os.DirFS(d.path), replicaPattern) // The pattern is valid.
	return len(found) > 0
}

// erase makes a removed disk unreadable, even with its recovery key.
func (d *Disks) erase(disk *Disk) {
	if err := disk.entry.Volume.Erase(context.Background()); err != nil {
		d.log.Warn("failed to erase the header of a removed disk; its recovery key stays valid", "disk", disk.Name(), "err", err)
	}
}

// DestroyKeys destroys the cluster's keys of the disks that were removed.
func (d *Disks) DestroyKeys(ctx context.Context, keys luks.KeyStore) error {
	d.changing.Lock()
	defer d.changing.Unlock()
	for _, v := range d.list.Discarded {
		addedAgain := slices.ContainsFunc(d.list.Disks, func(a diskEntry) bool { return a.Volume == v })
		if !addedAgain {
			if err := keys.Destroy(ctx, v); err != nil {
				return fmt.Errorf("LUKS volume %s: %w", v, err)
			}
		}
		list := d.list
		list.Discarded = list.Discarded[1:]
		if err := d.write(list); err != nil {
			return err
		}
	}
	return nil
}
