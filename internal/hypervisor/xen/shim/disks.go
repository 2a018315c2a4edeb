package shim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/host/nbddevice"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xenstore"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
	"github.com/argon-cluster/argon/internal/volume/nbd/blockdev"
)

// disks holds the kernel NBD devices that Xen's blkback driver serves to the domain.
type disks struct {
	kernel *nbddevice.Devices
	log    *slog.Logger
	bySlot map[int]*blockdev.Device
}

func openDisks(ctx context.Context, list []hypervisor.Disk, log *slog.Logger) (*disks, error) {
	ctx, cancel := context.WithTimeout(ctx, hypervisor.StartTimeout)
	defer cancel()
	owner := os.Getenv(cgroup.DevicesVariable)
	if owner == "" {
		return nil, errors.New("the block devices of a Xen domain require cgroups")
	}
	kernel, err := nbddevice.Open(owner)
	if err != nil {
		return nil, fmt.Errorf("open the kernel's NBD driver: %w", err)
	}
	all := &disks{kernel: kernel, log: log, bySlot: map[int]*blockdev.Device{}}
	for _, d := range list {
		if err := all.open(ctx, d); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func (all *disks) open(ctx context.Context, d hypervisor.Disk) error {
	if all.bySlot[d.Slot] != nil {
		return fmt.Errorf("the domain already has a disk in slot %d", d.Slot)
	}
	device, err := blockdev.Open(ctx, all.kernel, d.Socket, all.log)
	if err != nil {
		return fmt.Errorf("disk %d: %w", d.Slot, err)
	}
	all.bySlot[d.Slot] = device
	return nil
}

func (all *disks) close(slot int) {
	all.bySlot[slot].Close()
	delete(all.bySlot, slot)
}

func (all *disks) paths() map[int]string {
	paths := map[int]string{}
	for slot, device := range all.bySlot {
		paths[slot] = device.Path()
	}
	return paths
}

// grow resizes a device to d.Bytes. Blkback notifies the guest at its next request.
func (all *disks) grow(d hypervisor.Disk) error {
	if all.bySlot[d.Slot] == nil {
		return fmt.Errorf("the domain has no disk in slot %d", d.Slot)
	}
	return all.bySlot[d.Slot].Grow(d.Bytes)
}

// check returns an error if a device has been disconnected.
func (all *disks) check() error {
	for slot, device := range all.bySlot {
		if chans.IsClosed(device.Gone()) {
			return fmt.Errorf("the block device of disk %s was disconnected", xl.DiskName(slot))
		}
	}
	return nil
}

// quiesce waits until all writes of a paused domain have reached its volumes.
func (s *shim) quiesce(ctx context.Context) error {
	// An emulated disk writes through dom0's page cache, which QEMU flushes when it stops.
	if s.isHVM() {
		if err := xl.RunStrict(ctx, "qemu-monitor-command", s.id.String(), "stop"); err != nil {
			return err
		}
	}
	return s.disks.drain(ctx)
}

// drain waits until no request is in flight.
func (all *disks) drain(ctx context.Context) error {
	for _, device := range all.bySlot {
		for {
			counts, err := os.ReadFile(filepath.Join("/sys/block", filepath.Base(device.Path()), "inflight"))
			if err == nil && strings.Trim(string(counts), "0 \n") == "" {
				break
			}
			if err = cmp.Or(err, backoff.Sleep(ctx, time.Millisecond)); err != nil {
				return fmt.Errorf("wait for I/O on %s: %w", device.Path(), err)
			}
		}
	}
	return nil
}

// connectDisk tells blkback which device to open. For an HVM domain, Xen's script has done that.
func (s *shim) connectDisk(d hypervisor.Disk) error {
	if s.isHVM() || d.Bus == hypervisor.Idle {
		return nil
	}
	var st unix.Stat_t
	if err := unix.Stat(s.disks.bySlot[d.Slot].Path(), &st); err != nil {
		return fmt.Errorf("disk %d: %w", d.Slot, err)
	}
	return xenstore.Write(s.life, s.backendKey("vbd", xl.DiskNumber(d.Slot), "physical-device"),
		fmt.Sprintf("%x:%x", unix.Major(st.Rdev), unix.Minor(st.Rdev)))
}

func (s *shim) addDisk(ctx context.Context, d hypervisor.Disk) error {
	if err := s.disks.open(ctx, d); err != nil {
		return err
	}
	spec := &s.config.Spec
	if err := xl.Run(s.life, "block-attach", s.id.String(), xl.Disk(spec.Model.XenMode, d, s.disks.bySlot[d.Slot].Path())); err != nil {
		s.disks.close(d.Slot)
		return err
	}
	spec.Disks = append(spec.Disks, d)
	return s.connectDisk(d)
}

// removeDisk detaches a disk. It fails if the guest does not release the disk within xl's timeout.
func (s *shim) removeDisk(slot int) error {
	spec := &s.config.Spec
	i := slices.IndexFunc(spec.Disks, func(d hypervisor.Disk) bool { return d.Slot == slot })
	if i < 0 {
		return nil
	}
	if spec.Disks[i].Bus != hypervisor.Idle {
		if err := s.detach("block-detach", "vbd", xl.DiskNumber(slot)); err != nil {
			return err
		}
	}
	s.disks.close(slot)
	spec.Disks = slices.Delete(spec.Disks, i, i+1)
	return nil
}

// detach removes a device from the domain. Only XenStore shows whether that has worked: xl fails for
// a device that the guest has released since an earlier attempt.
func (s *shim) detach(command, kind string, number int) error {
	failure := xl.Run(s.life, command, s.id.String(), strconv.Itoa(number))
	if _, err := xenstore.Read(s.life, s.backendKey(kind, number, "state")); !errors.Is(err, os.ErrNotExist) {
		return cmp.Or(failure, err, hypervisor.ErrHeld)
	}
	return nil
}
