package shim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/fence"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/hypercall"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
)

// This file creates, pauses and monitors the domain.

// minUptime is the shortest time between reboots. Each reboot is expensive for dom0, so a faster loop
// counts as a crash, after which the agent backs off.
const minUptime = 5 * time.Second

func (s *shim) isHVM() bool { return s.config.Spec.Model.XenMode == hardware.XenHVM }

// writeDomainConfig writes the configuration for xl, and returns its path.
func (s *shim) writeDomainConfig() (string, error) {
	path := filepath.Join(s.config.Spec.Dir, "xl.cfg")
	return path, os.WriteFile(path, []byte(xl.Config(s.config.Spec, s.config.UUID.String(), s.config.DeviceModel, s.disks.paths())), 0o600)
}

// boot creates the domain and starts it.
func (s *shim) boot() error {
	config, err := s.writeDomainConfig()
	if err != nil {
		return err
	}
	// -p leaves the domain paused. -e keeps xl from starting a daemon that would handle reboots.
	if err := xl.Run(s.life, "create", "-p", "-e", config); err != nil {
		return err
	}
	s.config.Spec.Model.BootOnce, s.bootedAt = "", time.Now()
	s.console.watchBootLoader(!s.isHVM() && s.config.Spec.Kernel.Path == "")
	if err := s.connect(); err != nil {
		return err
	}
	return s.resume()
}

// connect attaches the devices and the console to a domain that xl has just created, paused.
func (s *shim) connect() error {
	d, err := s.xen.Find(s.config.UUID)
	if err != nil {
		return fmt.Errorf("find the new domain: %w", err)
	}
	s.id, s.paused, s.status = d.ID, true, hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest}
	for _, disk := range s.config.Spec.Disks {
		err = errors.Join(err, s.connectDisk(disk))
	}
	for _, n := range s.config.Spec.Networks {
		err = errors.Join(err, s.connectNIC(n.Slot))
	}
	return errors.Join(err, s.favorDom0(s.life, s.config.Spec.Limits), s.connectConsole(), fence.AwaitTracked(s.life, d))
}

// favorDom0 raises the CPU weight of dom0 if a guest with these limits could otherwise starve it.
func (s *shim) favorDom0(ctx context.Context, limits hypervisor.Limits) error {
	if args := xl.Dom0Args(s.config.Scheduler, limits); args != nil {
		return xl.Run(ctx, args...)
	}
	return nil
}

// reboot replaces the domain, because Xen cannot restart one.
func (s *shim) reboot() error {
	s.endOutgoing()
	if err := xl.Run(s.life, "destroy", s.id.String()); err != nil {
		return err
	}
	return s.boot()
}

// hold pauses the domain, unless the shim has already done so.
func (s *shim) hold() error {
	if s.paused {
		return nil
	}
	err := s.xen.Pause(s.id)
	s.paused = err == nil
	return err
}

// pause pauses the domain and waits for its disk I/O. If a save is prepared, the guest is suspended
// first, because a paused guest could not cooperate.
func (s *shim) pause(ctx context.Context) error {
	if err := s.suspendForSave(ctx); err != nil {
		return err
	}
	if err := s.hold(); err != nil {
		return err
	}
	s.status = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest}
	return s.quiesce(ctx)
}

// resume lets the domain run, as far as the shim is concerned. The fence may still hold a pause.
func (s *shim) resume() (err error) {
	s.endOutgoing()
	switch {
	case !s.paused:
	case s.isHVM(): // xl also starts the device model.
		err = xl.RunStrict(s.life, "unpause", s.id.String())
	default:
		err = s.xen.Unpause(s.id)
	}
	// After a failure, it is unknown whether the pause was released. A retry might release the fence's.
	s.paused, s.status = false, hypervisor.Status{State: hypervisor.Running}
	return s.exitOn(err)
}

// checkDomain handles a shutdown of the domain. It returns an error if the guest has failed.
func (s *shim) checkDomain() error {
	if s.id == 0 {
		return nil
	}
	d, err := s.xen.Domain(s.id)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return errors.New("the Xen domain was destroyed")
	case err != nil:
		return err
	case d.State == hypercall.Alive:
		return cmp.Or(s.disks.check(), s.checkBootLoader())
	case d.State == hypercall.PoweredOff:
		s.status = hypervisor.Status{State: hypervisor.ShutDown}
		return nil
	case s.paused: // The guest may already belong to another server, so it must not be restarted.
		return nil
	case d.State == hypercall.Rebooted || d.State == hypercall.SoftReset:
		if time.Since(s.bootedAt) < minUptime {
			return errors.New("the guest rebooted immediately after its start")
		}
		return s.reboot()
	}
	return errors.New("the Xen domain crashed; see its console log")
}

// checkBootLoader returns an error if PV GRUB has failed.
func (s *shim) checkBootLoader() error {
	if !s.console.stuckInBootLoader() {
		return nil
	}
	if s.nicConnected() { // GRUB has no network driver, so the message came from the guest's OS.
		s.console.watchBootLoader(false)
		return nil
	}
	return fmt.Errorf("PV GRUB could not boot the disk: "+
		"it needs /boot/grub/grub.cfg and a kernel that supports Xen mode %s; see the console log",
		record.FormatEnum(s.config.Spec.Model.XenMode))
}

func (s *shim) setLimits(ctx context.Context, limits hypervisor.Limits) error {
	spec := s.config.Spec
	if spec.Limits == limits {
		return nil
	}
	spec.Limits = limits
	if err := s.favorDom0(ctx, limits); err != nil {
		return err
	}
	if err := xl.Run(ctx, xl.SchedulerArgs(s.config.Scheduler, s.id.String(), spec)...); err != nil {
		return err
	}
	s.config.Spec = spec
	return nil
}

// backendKey returns a XenStore key of the backend of a device, such as a "vbd" or a "vif".
func (s *shim) backendKey(kind string, number int, name string) string {
	return fmt.Sprintf("/local/domain/0/backend/%s/%d/%d/%s", kind, s.id, number, name)
}
