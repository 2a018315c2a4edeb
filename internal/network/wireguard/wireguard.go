// Package wireguard encrypts the traffic of encrypted networks between servers.
//
// It manages this server's key, its single WireGuard device, and the device's peers. If the kernel
// lacks WireGuard, a userspace process takes over (process.go). Package layout decides which
// networks and servers are involved. Package fabric creates the tunnels through the device, and
// removes the device when no network needs it.
//
// The device outlives the daemon. The next daemon reconciles it, and traffic continues in the
// meantime.
package wireguard

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/google/renameio/v2"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Key reads this server's private key from a file, creating the file if it is missing.
func Key(path string) (wgtypes.Key, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		key, err := wgtypes.GeneratePrivateKey()
		if err == nil {
			err = renameio.WriteFile(path, []byte(key.String()+"\n"), 0o600)
		}
		if err != nil {
			return key, fmt.Errorf("create WireGuard key: %w", err)
		}
		return key, nil
	}
	var key wgtypes.Key
	if err == nil {
		key, err = wgtypes.ParseKey(strings.TrimSpace(string(text)))
	}
	if err != nil {
		return key, fmt.Errorf("read WireGuard key (remove %s to generate a new one): %w", path, err)
	}
	return key, nil
}

// Options configures a Device. All fields are required.
type Options struct {
	ServerID string
	// Key is the path of the private key file.
	Key string
	// Process is the command that starts userspace WireGuard if the kernel lacks it. The device's
	// name is appended as the last argument. See Serve.
	Process []string
}

// Device is this server's WireGuard device. It is safe for concurrent use.
type Device struct {
	opts Options
	name string
	// wanted is true if a network needs the device.
	wanted atomic.Bool
}

// New returns a Device. The network interface is not created until an encrypted network needs it.
func New(o Options) *Device { return &Device{opts: o, name: layout.WireGuard(o.ServerID)} }

// Reconcile creates the device if any network is encrypted, and sets its peers to exactly the
// servers in those networks.
func (d *Device) Reconcile(networks []layout.Network) error {
	wanted := slices.ContainsFunc(networks, func(n layout.Network) bool { return n.Encrypted })
	d.wanted.Store(wanted)
	if !wanted {
		return nil
	}
	key, err := Key(d.opts.Key)
	if err != nil {
		return err
	}
	link, err := d.link()
	if err == nil {
		err = d.setUp(link)
	}
	if err == nil {
		err = d.configure(key, peers(networks))
	}
	if err == nil { // This comes last, because userspace WireGuard sets the MTU while it starts.
		err = netlink.LinkSetMTU(link, layout.WireGuardMTU(networks))
	}
	if err != nil {
		return fmt.Errorf("configure WireGuard device %s: %w", d.name, err)
	}
	return nil
}

// Installed reports whether the device is up, or is not needed.
func (d *Device) Installed() bool {
	if !d.wanted.Load() {
		return true
	}
	l, err := netlink.LinkByName(d.name)
	return err == nil && l.Attrs().Flags&net.FlagUp != 0
}

// link returns the device, creating it if it is missing.
func (d *Device) link() (netlink.Link, error) {
	l, err := netlink.LinkByName(d.name)
	if !errors.As(err, &netlink.LinkNotFoundError{}) {
		return l, err
	}
	a := netlink.NewLinkAttrs()
	a.Name = d.name
	err = netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: a})
	if errors.Is(err, unix.EOPNOTSUPP) {
		err = startProcess(d.opts.Process, d.name)
	}
	if err != nil {
		return nil, fmt.Errorf("create device: %w", err)
	}
	return netlink.LinkByName(d.name)
}

// setUp sets the device's alias and address, and brings it up.
func (d *Device) setUp(l netlink.Link) error {
	// A host may disable IPv6 on all devices, but this device requires it.
	off := "/proc/sys/net/ipv6/conf/" + d.name + "/disable_ipv6"
	if is, err := os.ReadFile(off); err != nil || is[0] != '0' {
		if err := os.WriteFile(off, []byte("0"), 0); err != nil {
			return fmt.Errorf("enable IPv6: %w", err)
		}
	}
	inner := &netlink.Addr{
		IPNet: &net.IPNet{IP: layout.InnerAddress(d.opts.ServerID).AsSlice(), Mask: net.CIDRMask(record.TunnelPrefix.Bits(), 128)},
		Flags: unix.IFA_F_NODAD,
	}
	for _, step := range []func() error{
		func() error { return netlink.LinkSetAlias(l, layout.Mark(d.opts.ServerID)+"encrypted networks") },
		func() error { return netlink.AddrReplace(l, inner) },
		func() error { return netlink.LinkSetUp(l) },
	} {
		if err := step(); err != nil {
			return fmt.Errorf("set up device: %w", err)
		}
	}
	return nil
}

func (d *Device) configure(key wgtypes.Key, wanted []layout.Peer) error {
	c, err := wgctrl.New()
	if err != nil {
		return err
	}
	defer c.Close()
	has, err := c.Device(d.name)
	if err != nil {
		return fmt.Errorf("read device configuration: %w", err)
	}
	config, err := changes(has, key, wanted)
	if err == nil && config != nil {
		err = c.ConfigureDevice(d.name, *config)
	}
	if errors.Is(err, unix.EADDRINUSE) {
		return fmt.Errorf("another process has UDP port %d open, which WireGuard needs: %w", layout.WireGuardPort, err)
	}
	return err
}
