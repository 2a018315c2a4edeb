// Package fabric connects machine interfaces: with a bridge on each server, and with VXLAN tunnels
// (RFC 7348) between servers.
//
// It manages the devices and forwarding entries of each network in which this server has machines.
// All entries come from the catalog (see layout), so nothing is learned from packets or flooded to
// other servers. The package neither allocates addresses nor decides which packets are allowed (see
// filter).
//
// plan.go computes the desired state, kernel.go applies it, and this file decides when. Devices
// outlive the daemon, and the next daemon adopts them.
package fabric

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/ingress"
	"github.com/argon-cluster/argon/internal/network/layout"
)

const (
	// resyncInterval is how often the kernel's state is compared with the desired state, in case
	// other software has changed it.
	resyncInterval = time.Minute
	// protectCheckInterval is how often the firewall rules and encryption are checked for
	// existence.
	protectCheckInterval = time.Second
	// initialBackoff is the delay before the first retry. It doubles up to resyncInterval.
	initialBackoff = time.Second
)

// Options configures a Fabric. All fields except ForwardFloatingIPs and Forget are required.
type Options struct {
	// ServerID is used to tag the network devices that this server creates on the host.
	ServerID string
	// Address is this server's address, the endpoint of tunnels from other servers.
	Address string
	// Networks returns the current networks, and a channel that is closed when they may have
	// changed.
	Networks func() ([]layout.Network, <-chan struct{})
	// Protect installs the firewall rules for the networks. No machine is connected unless it
	// succeeds.
	Protect func([]layout.Network) error
	// Forget discards the flows of overlay subnets that are new on this host, because a subnet may have belonged to
	// another project. Their networks are not created unless it succeeds.
	Forget func([]netip.Prefix) error
	// Encrypt sets up the WireGuard device (layout.WireGuard) if any network is encrypted. No
	// encrypted network is created unless it succeeds.
	Encrypt func([]layout.Network) error
	// Protected reports whether the rules and the WireGuard device still exist, since other
	// software may remove them. It is called every second.
	Protected func() bool
	// ForwardFloatingIPs sets up the forwarding of floating IP traffic to the machines in the
	// networks. If this field is nil, this host does not answer ARP or NDP requests for any
	// floating IP.
	ForwardFloatingIPs func([]layout.Network) error
	// Serve starts the gateway services of the networks that were set up. It is retried until it
	// succeeds. The networks list only those floating IPs whose guests exist on this host.
	Serve func([]layout.Network) error
	Log   *slog.Logger
}

// Fabric manages one server's part of the networks. It is safe for concurrent use.
type Fabric struct {
	opts Options

	mu sync.Mutex
	// hostLock gives exclusive control of this host's networks. It is nil until acquired.
	hostLock *os.File
	kernel   *kernel
	// applied holds the networks that were last applied to the kernel. The errs field holds the
	// errors from applying them. The served field is true once the gateway services of those
	// networks are running.
	applied []layout.Network
	errs    networkErrors
	served  bool
	// wake makes Run apply the networks, after another method has changed the kernel's state.
	wake chan struct{}
	// noLeftovers is true once the host is known to have no state from an earlier daemon.
	noLeftovers bool
	// stopped is true once Run has returned.
	stopped bool
}

// New returns a Fabric, which does nothing until Run or Tap is called.
func New(o Options) *Fabric { return &Fabric{opts: o, wake: make(chan struct{}, 1)} }

// Run reconciles the kernel's state with the networks until ctx is done. It is idle while there are
// no networks.
func (f *Fabric) Run(ctx context.Context) error {
	defer f.close()
	check, guard := time.NewTicker(resyncInterval), time.NewTicker(protectCheckInterval)
	defer check.Stop()
	defer guard.Stop()
	resync, failed, pause := true, "", initialBackoff
	for {
		networks, changed, err := f.update(resync)
		var again <-chan time.Time
		if err == nil {
			failed, pause = "", initialBackoff
		} else {
			if err.Error() != failed {
				f.opts.Log.Warn("failed to configure networks; retrying with backoff", "err", err)
			}
			failed, again, pause = err.Error(), time.After(pause), min(2*pause, resyncInterval)
		}
		checks, guards := check.C, guard.C
		if len(networks) == 0 {
			checks, guards = nil, nil
		}
		resync = false
		for waits := true; waits; {
			select {
			case <-changed:
				var now []layout.Network
				now, changed = f.opts.Networks()
				waits = reflect.DeepEqual(now, networks) // most changes do not affect the networks
			case <-again:
				waits = false
			case <-f.wake:
				waits = false
			case <-checks:
				resync, waits = true, false
			case <-guards:
				f.announce()
				if f.protectionLost() {
					f.opts.Log.Warn("firewall rules or WireGuard device were removed externally; restoring them")
					resync, waits = true, false
				}
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
}

// protectionLost reports whether the firewall rules or the WireGuard device were installed and have
// since disappeared.
func (f *Fabric) protectionLost() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.hostLock != nil && f.errs[allNetworksKey] == nil && !f.opts.Protected()
}

// Refresh applies the current networks immediately. It succeeds once the host has no address and no
// NAT rule for a floating IP that has left this server. Run retries and logs other failures.
func (f *Fabric) Refresh() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stopped {
		return errors.New("refresh networks: the daemon is stopping")
	}
	networks, _ := f.opts.Networks()
	f.configure(networks, false)
	if f.hostLock == nil {
		return nil // this server has no networks on this host
	}
	defer f.wakeRun()
	if _, _, err := f.forwardFloatingIPs(networks); err != nil {
		return err
	}
	f.served = false
	_ = f.serve()
	return nil
}

func (f *Fabric) wakeRun() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// Clear removes everything that this server has created on the host, after the server has left its
// cluster.
func (f *Fabric) Clear() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.apply(nil, true)
}

func (f *Fabric) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stopped = true
	f.release()
}

// release drops the host lock, so that another server on this host can have networks. The caller
// holds mu.
func (f *Fabric) release() {
	if f.hostLock != nil {
		_ = f.hostLock.Close()
		f.kernel.handle.Close()
		f.hostLock, f.kernel = nil, nil
	}
}

// update applies the current networks to the kernel. It returns the networks, and a channel that is
// closed when they may have changed.
func (f *Fabric) update(resync bool) ([]layout.Network, <-chan struct{}, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	networks, changed := f.opts.Networks() // read under mu, or a stale list could remove what Tap has just created
	return networks, changed, f.apply(networks, resync)
}

// apply reconciles the kernel's state with the networks. If resync is true, it rereads that state
// first. The caller holds mu.
func (f *Fabric) apply(networks []layout.Network, resync bool) error {
	f.configure(networks, resync)
	err := errors.Join(f.errs.all(), f.serve())
	if err == nil && len(networks) == 0 {
		f.release()
	}
	return err
}

// serve starts the gateway services. The caller holds mu.
func (f *Fabric) serve() error {
	if f.served {
		return nil
	}
	list := slices.DeleteFunc(slices.Clone(f.applied), func(n layout.Network) bool { return f.errs[n.ID] != nil })
	for i, n := range list {
		list[i].FloatingIPs = slices.DeleteFunc(slices.Clone(n.FloatingIPs), func(a layout.FloatingIP) bool {
			return f.kernel == nil || f.kernel.claimed[a.IP] == ""
		})
	}
	err := f.opts.Serve(list)
	f.served = err == nil
	return err
}

// configure creates the networks and their firewall rules as far as possible, and records failures
// in f.errs. The caller holds mu.
func (f *Fabric) configure(networks []layout.Network, resync bool) {
	if len(networks) == 0 && f.hostLock == nil {
		f.noLeftovers = f.noLeftovers || os.Geteuid() != 0 || !hasLeftoverDevices(f.opts.ServerID) && !f.opts.Protected()
		if f.noLeftovers {
			f.applied, f.errs, f.served = nil, nil, true
			return // leave the host untouched
		}
	}
	if !resync && len(f.errs) == 0 && reflect.DeepEqual(networks, f.applied) {
		return
	}
	// Most live migrations are between two other servers. On this server, such a migration changes
	// only the kernel's forwarding entries.
	remoteOnly := !resync && len(f.errs) == 0 && f.hostLock != nil && reflect.DeepEqual(localView(networks), localView(f.applied))
	f.applied, f.served = networks, false
	if remoteOnly {
		f.errs = f.kernel.reconcile(networks)
		return
	}
	if err := f.lockHost(); err != nil {
		f.errs, f.served = nil, true // there is no network to serve
		if len(networks) > 0 {
			f.errs = networkErrors{allNetworksKey: err}
		}
		return
	}
	if resync || len(f.errs) > 0 {
		f.kernel.clearCache()
	}
	unencrypted := f.opts.Encrypt(networks)
	f.errs = f.reconcileProtected(networks)
	for _, n := range networks {
		if n.Encrypted {
			f.errs.add(n.ID, unencrypted)
		}
	}
	f.errs.add(divertKey, f.kernel.syncDivert(networks))
	if f.errs[allNetworksKey] == nil {
		f.errs.add(floatingIPsKey, f.syncFloatingIPs(networks))
	}
}

// reconcileProtected applies the networks and their firewall rules. The rules of an overlay precede its devices, and outlast them.
// The caller holds mu.
func (f *Fabric) reconcileProtected(networks []layout.Network) networkErrors {
	present, arriving, err := f.kernel.splitArriving(networks)
	if err != nil {
		return networkErrors{allNetworksKey: err}
	}
	errs := f.kernel.reconcile(present, arriving...)
	errs.add(allNetworksKey, f.opts.Protect(networks))
	if len(arriving) == 0 || errs[allNetworksKey] != nil {
		return errs
	}
	if err := f.forgetFlows(networks, arriving); err != nil {
		for _, n := range arriving {
			errs.add(n.ID, fmt.Errorf("network %s: %w", n.Name, err))
		}
		return errs
	}
	return f.kernel.reconcile(networks)
}

// forgetFlows discards the flows of the arriving networks' subnets, once the NAT rules cover those too. The caller holds mu.
func (f *Fabric) forgetFlows(networks, arriving []layout.Network) error {
	if f.opts.Forget == nil {
		return nil
	}
	_, _, _ = f.forwardFloatingIPs(networks) // A failure must not block the networks. configure tries again, and reports it.
	var subnets []netip.Prefix
	for _, n := range arriving {
		subnets = append(subnets, n.Subnets...)
	}
	return f.opts.Forget(subnets)
}

// localView returns a copy of the networks that lists only the machine interfaces on this server.
func localView(networks []layout.Network) []layout.Network {
	networks = slices.Clone(networks)
	for i, n := range networks {
		networks[i].Members, networks[i].Updates = n.LocalMembers(), nil
	}
	return networks
}

var errNotRoot = errors.New("cannot create networks: argon is not running as root on this server")

// lockHost takes exclusive control of this host's networks. Several servers may share a host, and
// their device names would collide.
func (f *Fabric) lockHost() error {
	if f.hostLock != nil {
		return nil
	}
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	sole, err := lockNamespace()
	if errors.Is(err, syscall.EAGAIN) {
		return errors.New("cannot create networks: another argon on the same host manages them")
	}
	if err != nil {
		return fmt.Errorf("acquire the lock on host networking: %w", err)
	}
	handle, err := netlink.NewHandle(syscall.NETLINK_ROUTE)
	if err != nil {
		return errors.Join(fmt.Errorf("open netlink handle: %w", err), sole.Close())
	}
	guard, err := ingress.NewGuard()
	if err != nil {
		f.opts.Log.Warn("guests can evade anti-spoofing and firewall rules on this kernel", "err", err)
	}
	f.hostLock, f.kernel = sole, newKernel(handle, f.opts.Address, f.opts.ServerID, guard)
	return nil
}

// namespaceLocks has one byte to lock for each network namespace, at the offset of its inode number. An abstract socket would
// not do, because an app in the host network could bind it.
const namespaceLocks = "/run/argon-networks.lock"

// lockNamespace locks the calling thread's network namespace until the returned file is closed.
func lockNamespace() (*os.File, error) {
	var ns unix.Stat_t
	if err := unix.Stat("/proc/thread-self/ns/net", &ns); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(namespaceLocks, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(ns.Ino), Len: 1}); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Guest identifies the guest that a device is created for.
type Guest struct {
	// ID and Name identify the machine.
	ID, Name string
	// Epoch is the epoch of the assignment or incoming migration that the guest belongs to.
	Epoch uint64
}

// Tap creates the tap device of a machine's interface in a network, for its hypervisor. The device
// disappears when the hypervisor exits. Tap returns one file per queue, which the caller must close.
func (f *Fabric) Tap(networkID string, g Guest, mac string, queues int) (files []*os.File, err error) {
	err = f.attach(networkID, g, mac, func(name string) error {
		files, err = openTap(name, queues)
		return err
	})
	if err != nil {
		return nil, errors.Join(err, closeAll(files))
	}
	return files, nil
}

// Veth creates the veth pair for an app instance's interface. It returns the name of the end that
// is meant for the container. That end is still in the host's network namespace, and is later moved
// into the container. The pair is deleted with the container. The instance's previous container
// must have exited.
func (f *Fabric) Veth(networkID string, g Guest, mac string) (end string, err error) {
	end = layout.VethPeerName(g.ID, mac)
	return end, f.attach(networkID, g, mac, func(name string) error { return createVeth(name, end, mac) })
}

// DeleteVeth removes a veth pair whose container end was never moved into a container. If that end
// was moved, the pair is deleted with the container instead.
func (f *Fabric) DeleteVeth(end string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	_ = deleteVeth(end) // on failure, creating the instance's next pair removes it
}

// attach calls open to create a device, and connects the device to a network. If networkID is empty, the device stays down.
func (f *Fabric) attach(networkID string, g Guest, mac string, open func(name string) error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	name := layout.TapName(g.ID, mac)
	if networkID == "" {
		return open(name)
	}
	networks, _ := f.opts.Networks()
	i := slices.IndexFunc(networks, func(n layout.Network) bool { return n.ID == networkID })
	if i < 0 {
		return fmt.Errorf("network %s is not known on this server yet", networkID)
	}
	f.configure(networks, false)
	if err := f.errs.forNetwork(networkID); err != nil {
		return err
	}
	err := open(name)
	if err == nil {
		err = f.kernel.label(name, g)
	}
	if err != nil {
		return fmt.Errorf("create the guest's network device in network %s: %w", networks[i].Name, err)
	}
	// Attach the new device.
	if err := f.kernel.reconcile(networks).forNetwork(networkID); err != nil {
		return err
	}
	if len(networks[i].FloatingIPs) > 0 {
		f.errs.add(floatingIPsKey, f.syncFloatingIPs(networks)) // The machine can run without its floating IPs, and Run retries a failure.
	}
	f.served = false // the device may need its own DHCP server
	_ = f.serve()    // Run retries and logs any failure
	return nil
}

// devices returns the names of all devices that the networks need, except taps.
func devices(networks []layout.Network, serverID string) map[string]bool {
	names := map[string]bool{}
	for _, n := range networks {
		if n.LAN == "" || n.VLAN != 0 {
			names[n.Bridge()], names[n.Tunnel()] = true, true
		}
		if n.Encrypted {
			names[layout.WireGuard(serverID)] = true
		}
	}
	return names
}

// missing returns the elements of a that are not in b.
func missing[E comparable](a, b map[E]struct{}) (list []E) {
	for e := range a {
		if _, there := b[e]; !there {
			list = append(list, e)
		}
	}
	return list
}
