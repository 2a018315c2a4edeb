package install

import (
	"context"
	"fmt"
	"os/exec"
	"os/user"
	"strconv"

	"github.com/argon-cluster/argon/internal/host"
)

// This file prepares a Debian host to boot as a Xen dom0.

const (
	// XenDeviceModel is the QEMU executable for HVM domains.
	XenDeviceModel = "/usr/libexec/xen-qemu-system-i386"
	// XenDeviceModelUser is the account that reserves the UIDs of those QEMU processes. libxl adds the
	// domain's ID to the account's UID; see dm_restrict in xl.cfg(5).
	XenDeviceModelUser = "xen-qemuuser-range-base"
	// xenDeviceModelUID starts the range that package runc leaves free above the UIDs of sandboxes.
	xenDeviceModelUID = 0x7200_0000

	xenGrubFile = "/etc/default/grub.d/zz-argon-xen.cfg"
	xenGrubText = `# Dom0 keeps this much memory for Argon, apps and QEMU. The rest is for Xen machines.
# After a change, run update-grub and reboot.
case "$GRUB_CMDLINE_XEN $GRUB_CMDLINE_XEN_DEFAULT" in
*dom0_mem=*) ;;
*) GRUB_CMDLINE_XEN="$GRUB_CMDLINE_XEN dom0_mem=%[1]dM,max:%[1]dM" ;;
esac
`
	xenModuleFile = "/etc/modprobe.d/argon-xen.conf"
	xenModuleText = `# NBD devices hold the disks of Xen machines, whose partition tables dom0 must not parse.
options nbd max_part=0
`
)

var xenDependencies = []Dependency{
	{"/usr/lib/xen-*/bin/xl", "xen-system-amd64"},
	{"/boot/xen-*.gz", "xen-system-amd64"},
	{"/usr/lib/grub-xen/grub-x86_64-xen.bin", "grub-xen-host"},
	{"/usr/share/doc/qemu-system-xen", "qemu-system-xen"},
	{"modprobe", "kmod"},
}

// dom0MiB returns the memory for dom0 on a host with the given memory: an eighth, but at least 2 GiB
// or half.
func dom0MiB(hostMiB uint64) uint64 { return max(hostMiB/8, min(2048, hostMiB/2)) }

// prepareXen configures the host for the next boot. It keeps files that the operator may have edited.
func (o Options) prepareXen(ctx context.Context) error {
	for _, f := range []struct{ path, text string }{
		{xenGrubFile, fmt.Sprintf(xenGrubText, dom0MiB(host.TotalMemory()>>20))},
		{xenModuleFile, xenModuleText},
	} {
		if o.exists(f.path) {
			continue
		}
		if _, err := put(o.root+f.path, []byte(f.text), 0o644); err != nil {
			return err
		}
		o.Progress("wrote " + f.path)
	}
	if _, missing := user.Lookup(XenDeviceModelUser); missing != nil {
		add := exec.CommandContext(ctx, "useradd", "--system", "--no-log-init", "--user-group", "--uid", strconv.Itoa(xenDeviceModelUID),
			"--home-dir", "/nonexistent", "--shell", "/usr/sbin/nologin", XenDeviceModelUser)
		if err := o.run(add); err != nil {
			return fmt.Errorf("create user %s: %w", XenDeviceModelUser, err)
		}
	}
	if err := o.run(exec.CommandContext(ctx, "update-grub")); err != nil {
		return fmt.Errorf("update-grub: %w", err)
	}
	o.Progress("Xen is installed; reboot this host to apply its settings")
	return nil
}
