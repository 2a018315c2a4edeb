package hostdev

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	vfioDriver = "vfio-pci"
	pciDrivers = "sys/bus/pci/drivers"
)

// Claim is a device that a guest holds.
type Claim struct {
	Address string `json:"address"`
	// Node is the device node that the guest's user owns: a VFIO group or a USB device.
	Node string `json:"node"`
	// Functions lists the addresses of all functions of a PCI device. It is empty for a USB device.
	Functions []string `json:"functions,omitempty"`
	// Drivers maps each function to its driver before the claim, or to "" if it had none.
	Drivers map[string]string `json:"drivers,omitempty"`
}

// prepare returns the claim for an allocated device. It inspects the device again, because the
// allocation was based on an older inventory.
func (t tree) prepare(allocated *argonv1.HostDevice) (Claim, error) {
	all := t.devices()
	i := slices.IndexFunc(all, func(d *argonv1.HostDevice) bool {
		return d.GetAddress() == allocated.GetAddress() && d.GetId() == allocated.GetId()
	})
	if i < 0 {
		return Claim{}, fmt.Errorf("no device with ID %s is at that address", allocated.GetId())
	}
	d := all[i]
	if d.GetProblem() != "" {
		return Claim{}, errors.New(d.GetProblem())
	}
	c := Claim{Address: d.GetAddress(), Node: t.nodeOf(usbDevices, d.GetAddress())}
	if d.GetBus() == pciBus {
		c.Node, c.Functions, c.Drivers = "/dev/vfio/"+d.GetIommuGroup(), addresses(d), map[string]string{}
	}
	if c.Node == "" {
		return Claim{}, errors.New("the device was unplugged")
	}
	for _, f := range c.Functions {
		c.Drivers[f] = t.linkName(pciDevices, f, "driver")
	}
	return c, t.checkIdle(d)
}

// take binds a claim's PCI functions to vfio-pci, and gives its node to a user. QEMU detaches the
// drivers of a USB device itself.
func (t tree) take(ctx context.Context, c Claim, uid uint32) error {
	if len(c.Functions) > 0 && len(t.list(pciDrivers, vfioDriver)) == 0 {
		if out, err := exec.CommandContext(ctx, "modprobe", vfioDriver).CombinedOutput(); err != nil {
			return fmt.Errorf("load module %s: %w: %s", vfioDriver, err, bytes.TrimSpace(out))
		}
	}
	for _, f := range c.Functions {
		if err := t.rebind(f, vfioDriver); err != nil {
			return err
		}
	}
	return os.Chown(t.path(c.Node), int(uid), -1)
}

// restore undoes take, even if take did not finish.
func (t tree) restore(c Claim) error {
	errs := []error{os.Chown(t.path(c.Node), 0, -1)}
	for _, f := range c.Functions {
		if now := t.linkName(pciDevices, f, "driver"); now == vfioDriver || now == "" {
			errs = append(errs, t.rebind(f, c.Drivers[f]))
		}
	}
	for _, name := range t.list(usbDevices) {
		if strings.HasPrefix(name, c.Address+":") { // A killed QEMU leaves the interfaces without drivers.
			errs = append(errs, t.write(name, "sys/bus/usb/drivers_probe"))
		}
	}
	unplugged := func(err error) bool { return errors.Is(err, fs.ErrNotExist) }
	return errors.Join(slices.DeleteFunc(errs, unplugged)...)
}

// rebind moves a PCI function to a driver, or leaves it unbound if driver is empty.
func (t tree) rebind(address, driver string) error {
	current := t.linkName(pciDevices, address, "driver")
	if current == driver {
		return nil
	}
	// Unlike new_id, driver_override does not affect other devices of the same model.
	err := t.write(driver, pciDevices, address, "driver_override")
	if err == nil && current != "" {
		err = t.write(address, pciDrivers, current, "unbind")
	}
	if err == nil && driver != "" {
		err = t.write(address, pciDrivers, driver, "bind")
	}
	if err := cmp.Or(err, t.write("", pciDevices, address, "driver_override")); err != nil {
		return fmt.Errorf("bind %s to driver %q: %w", address, driver, err)
	}
	return nil
}

func (t tree) write(value string, parts ...string) error {
	f, err := os.OpenFile(t.path(parts...), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(value + "\n")
	return errors.Join(err, f.Close())
}
