package network

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/network/bgp"
	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/network/fabric"
	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/hostfw"
	"github.com/argon-cluster/argon/internal/network/hostnic"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/wireguard"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Reconciler manages this server's part of the machine networks. See agent/machine.Networks.
type Reconciler struct {
	serverID     string
	view         *catalog.View
	log          *slog.Logger
	fabric       *fabric.Fabric
	services     *Services
	hostFirewall *hostfw.Reconciler
	addresses    filter.FloatingIPs
	fence        *filter.Fence
	gate         Gate
	// lease is the expiry of this server's lease, and renewed signals that the kernel needs it.
	// leaseMu keeps an extension in the kernel from undoing a concurrent LimitLease.
	lease   atomic.Int64
	renewed chan struct{}
	leaseMu sync.Mutex
	// wakeCh signals that the announcements may need an update. revived is true if floating IPs
	// were fenced and have not been announced on the LAN since.
	wakeCh  chan struct{}
	revived atomic.Bool
	// flushCh is like wakeCh, and carries a channel for the result of the update.
	flushCh chan chan<- error
	// speaker announces this server's active floating IPs to routers over BGP.
	speaker *bgp.Speaker
	// hop returns the host address that routers use as the next hop for a floating IP.
	hop func(layout.FloatingIP) netip.Addr
	// possible and vlans report whether this host can connect machines to networks, and to VLANs.
	possible, vlans func() bool
	// hasIPv6 reports whether this host's kernel supports IPv6, which is decided when it boots.
	hasIPv6 func() bool
	nics    *hostnic.NICs
	// encryption returns this server's WireGuard settings.
	encryption func() *argonv1.Encryption

	mu sync.Mutex
	// The "state" field holds a snapshot of the catalog, and feed delivers the changes made since
	// that snapshot. The "list" field holds this server's networks as of that snapshot.
	feed  *catalog.Feed
	state *catalog.State
	list  []layout.Network
	// released maps machine IDs to migration IDs; see withoutReleased.
	released map[string]string
	// routers are the BGP peers. The "served" field holds the networks that are configured in the
	// kernel. The floating IPs of those networks are announced to the routers.
	routers []layout.Router
	served  []layout.Network
}

// New returns the Reconciler of the server at address. key is the path of its WireGuard private key.
// endFlows ends the UDP flows of published ports; see network.Ports.EndFlows.
func New(
	serverID, address, key string, view *catalog.View, gate Gate, nics *hostnic.NICs, endFlows func([]netip.Prefix), log *slog.Logger,
) *Reconciler {
	n := &Reconciler{
		serverID: serverID, view: view, log: log, feed: view.Feed(), nics: nics,
		services: NewServices(),
		fence:    filter.NewFence(serverID, boottime.Now), gate: gate, renewed: make(chan struct{}, 1), wakeCh: make(chan struct{}, 1),
		speaker: bgp.New(address, log), hop: fabric.Hop, released: map[string]string{}, flushCh: make(chan chan<- error),
		possible: cacheSupport(address, log), encryption: cacheEncryption(key, log),
		vlans: capability.Cache(func() bool { return fabric.CheckVLANSupport() == nil }),
		hasIPv6: sync.OnceValue(func() bool {
			if fabric.HasIPv6() {
				return true
			}
			log.Info("kernel has no IPv6 support; machines on this server get only IPv4 addresses")
			return false
		}),
	}
	n.hostFirewall = hostfw.New(n.Served, log)
	encrypts := wireguard.New(wireguard.Options{ServerID: serverID, Key: key, Process: []string{"/proc/self/exe", "tunnel"}})
	n.fabric = fabric.New(fabric.Options{
		ServerID: serverID, Address: address, Networks: n.current,
		Protect: n.protect, Encrypt: encrypts.Reconcile, ForwardFloatingIPs: n.forward, Serve: n.serve, Log: log,
		Forget: func(subnets []netip.Prefix) error {
			defer endFlows(subnets) // By then, the forwarder has read the datagrams that predate the rules.
			return filter.ForgetConnections(subnets)
		},
		Protected: func() bool {
			return filter.Installed() && n.addresses.Installed() && n.fence.Installed() && encrypts.Installed()
		},
	})
	return n
}

// protect implements fabric.Options.Protect.
func (n *Reconciler) protect(list []layout.Network) error {
	return errors.Join(n.fence.Install(list), filter.Apply(list))
}

// forward implements fabric.Options.ForwardFloatingIPs.
func (n *Reconciler) forward(list []layout.Network) error {
	if err := n.addresses.Apply(list); err != nil {
		return err // The old NAT rules remain, so the old fence rules must remain too.
	}
	return n.fence.Apply(list)
}

// Possible returns an error if a server with this address cannot connect machines to networks.
func Possible(address string) error {
	a, err := netip.ParseAddr(address)
	switch {
	case err != nil:
		return fmt.Errorf("server address is a hostname; set an IP address with --address: %w", err)
	case a.IsLoopback():
		return fmt.Errorf("address %s is a loopback address, but networks need an address that other servers can reach", a)
	}
	return fabric.CheckSupport(filter.Apply)
}

// cacheSupport returns a function that reports whether Possible has succeeded. It logs the first failure.
func cacheSupport(address string, log *slog.Logger) func() bool {
	var logged sync.Once
	return capability.Cache(func() bool {
		err := Possible(address)
		if err != nil {
			logged.Do(func() { log.Info("machine networks are unavailable on this server", "err", err) })
		}
		return err == nil
	})
}

// Clear removes the network configuration of a server that has left its cluster.
func Clear(serverID string, log *slog.Logger) error {
	nothing := func([]layout.Network) error { return nil }
	n := &Reconciler{fence: filter.NewFence(serverID, boottime.Now)}
	unprotect := func([]layout.Network) error {
		if err := hostfw.Clear(context.Background()); err != nil {
			log.Warn("failed to remove Argon's rules from the host's firewall", "err", err)
		}
		return filter.Apply(nil)
	}
	return fabric.New(fabric.Options{
		ServerID: serverID, Networks: func() ([]layout.Network, <-chan struct{}) { return nil, nil },
		Protect: unprotect, Protected: filter.Installed, ForwardFloatingIPs: n.forward,
		Encrypt: nothing, Serve: nothing, Log: log,
	}).Clear()
}

// HostAddresses returns the host's IP addresses for this server's record.
func HostAddresses(log *slog.Logger) []string {
	list, err := fabric.HostAddresses()
	if err != nil {
		log.Warn("failed to list host addresses", "err", err)
	}
	return list
}

// Encryption returns the WireGuard settings for this server's record, or nil if the server cannot
// encrypt traffic.
func Encryption(key string, log *slog.Logger) *argonv1.Encryption {
	if os.Geteuid() != 0 {
		return nil // networks require root too
	}
	private, err := wireguard.Key(key)
	if err == nil && !fabric.HasIPv6() {
		err = errors.New("kernel has no IPv6 support")
	}
	if err != nil {
		log.Warn("encrypted networks are unavailable on this server", "err", err)
		return nil
	}
	return &argonv1.Encryption{PublicKey: private.PublicKey().String(), InKernel: fabric.HasWireGuard()}
}

// cacheEncryption returns a function that caches the result of Encryption, and refreshes it while it can improve.
func cacheEncryption(key string, log *slog.Logger) func() *argonv1.Encryption {
	var settings atomic.Pointer[argonv1.Encryption]
	refresh := capability.Cache(func() bool {
		found := Encryption(key, log)
		if found != nil {
			settings.Store(found)
		}
		return found.GetInKernel() || !fabric.HasIPv6()
	})
	return func() *argonv1.Encryption {
		refresh()
		return settings.Load()
	}
}

// current returns the networks that this server takes part in, and a channel that is closed when
// the catalog changes.
func (n *Reconciler) current() ([]layout.Network, <-chan struct{}) {
	changed := n.view.Changed()
	n.mu.Lock()
	defer n.mu.Unlock()
	st, changes := n.feed.Take()
	if list, concerned := n.applyChanges(st, changes); concerned {
		n.list = list
		for i, l := range n.list {
			if l.HasIPv6() && !n.hasIPv6() {
				n.list[i] = l.WithoutIPv6()
			}
		}
		n.list = withoutReleased(n.list, n.released)
		n.routers = layout.Routers(st, n.serverID)
		n.wake()
	}
	n.state = st
	return n.list, changed
}

// applyChanges returns this server's networks after the catalog changes, and reports whether the
// changes affect this server. Most changes do not. Because a network may have very many members,
// machine changes are applied incrementally, at a cost linear in the number of changes. The caller
// holds mu.
func (n *Reconciler) applyChanges(st *catalog.State, c catalog.Changes) (list []layout.Network, concerned bool) {
	rebuild := c.All || n.state == nil && len(c.Refs) > 0
	var machines []layout.Change
	for r := range c.Refs {
		switch r.Kind {
		case catalog.KindNetwork, catalog.KindFirewallRule:
			rebuild = true
		case catalog.KindServer:
			rebuild = rebuild || layout.ChangedByServer(n.state.Servers.Get(r.ID), st.Servers.Get(r.ID))
			concerned = concerned || r.ID == n.serverID // its BGP routers may have changed
		case catalog.KindStore: // Workloads must not reach a store's daemons.
			if rebuild {
				continue
			}
			moved := !slices.Equal(driver.DaemonAddresses(n.state), driver.DaemonAddresses(st))
			rebuild = moved || (n.state.Stores.Get(r.ID) == nil) != (st.Stores.Get(r.ID) == nil)
		case catalog.KindCluster: // Workloads must not reach the cluster ports on the console IP.
			rebuild = rebuild || consoleip.Of(n.state.Cluster) != consoleip.Of(st.Cluster)
		case catalog.KindFloatingIP:
			concerned = true
		case catalog.KindMachine:
			if rebuild {
				continue
			}
			change := (layout.Change{Old: n.state.Machines.Get(r.ID), New: st.Machines.Get(r.ID)})
			if layout.ChangedBy(n.list, n.serverID, change.Old, change.New) {
				machines, concerned = append(machines, change), true
			}
		}
	}
	switch {
	case rebuild:
		return layout.Of(st, n.serverID), true
	case concerned:
		return layout.Update(n.list, st, n.serverID, machines), true
	}
	return nil, false
}

// Run reconciles the networks until ctx is done. It leaves the data plane in place for the next
// daemon.
func (n *Reconciler) Run(ctx context.Context) error {
	defer n.feed.Close()
	err := n.fabric.Run(ctx)
	return errors.Join(err, n.services.Update(nil))
}

// Supported reports whether this server can connect machines to networks. It is always true for a
// witness, which runs no machines and only needs to understand network records.
func (n *Reconciler) Supported() bool {
	if n.view.State().Servers.Get(n.serverID).GetWitness() {
		return true
	}
	return n.possible()
}

// Bridges returns the host bridges that machines can be connected to.
func (n *Reconciler) Bridges() []string {
	if !n.possible() {
		return nil
	}
	list, err := fabric.Bridges()
	if err != nil {
		n.log.Warn("failed to list host bridges", "err", err)
		return n.view.State().Servers.Get(n.serverID).GetBridges()
	}
	return append(list, n.nics.Bridged()...)
}

// SupportsVLANs reports whether this host can attach machines to VLANs.
func (n *Reconciler) SupportsVLANs() bool { return n.vlans() }

// Encryption returns this server's WireGuard settings, or nil if it cannot encrypt traffic.
func (n *Reconciler) Encryption() *argonv1.Encryption { return n.encryption() }

// Plug implements agent/machine.Networks.
func (n *Reconciler) Plug(m *catalogv1.Machine, i *argonv1.NetworkInterface, kind hypervisor.NetworkKind) (hypervisor.Network, error) {
	mtu := layout.AdvertisedMTU(n.view.State().Networks.Get(i.GetNetworkId()))
	if kind == hypervisor.Veth {
		is, err := n.plugVeth(m, i)
		is.MTU = mtu
		return is, err
	}
	queues, vhostNet := hardware.NICQueues(m)
	tap, err := n.fabric.Tap(i.GetNetworkId(), n.guest(m), i.GetMac(), queues)
	is := hypervisor.Network{Kind: hypervisor.Tap, MAC: i.GetMac(), MTU: mtu, Queues: tap, VhostNet: vhostNet}
	return is, err
}

// guest identifies the guest that this server creates for a machine.
func (n *Reconciler) guest(m *catalogv1.Machine) fabric.Guest {
	g := fabric.Guest{ID: m.GetMeta().GetId(), Name: m.GetMeta().GetName(), Epoch: m.GetAssignment().GetEpoch()}
	if m.GetAssignment().GetServerId() != n.serverID {
		g.Epoch = m.GetAssignment().GetMigration().GetEpoch()
	}
	return g
}

// plugVeth creates the veth end for an interface of an app instance or a Xen domain.
func (n *Reconciler) plugVeth(m *catalogv1.Machine, i *argonv1.NetworkInterface) (is hypervisor.Network, err error) {
	is = hypervisor.Network{Kind: hypervisor.Veth, MAC: i.GetMac()}
	network := n.view.State().Networks.Get(i.GetNetworkId())
	is.Host, _ = netip.ParseAddr(n.view.State().Servers.Get(n.serverID).GetAddress()) // Possible rejects a host name.
	is.Domain = network.GetMeta().GetName() + "." + dhcp.Domain
	lan := network.GetSpec().GetBridged()
	for _, text := range slices.Concat(network.GetSpec().GetOverlay().GetSubnets(), lan.GetSubnets()) {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return is, fmt.Errorf("network %s: %w", network.GetMeta().GetName(), err)
		}
		if p.Addr().Is6() && !n.hasIPv6() {
			continue
		}
		for _, text := range i.GetAddresses() {
			if a, err := netip.ParseAddr(text); err == nil && p.Contains(a) {
				is.Addresses = append(is.Addresses, netip.PrefixFrom(a, p.Bits()))
			}
		}
		switch {
		case lan != nil:
		case p.Addr().Is6():
			is.Gateways = append(is.Gateways, ipam.LinkLocalGateway)
		default:
			is.Gateways = append(is.Gateways, ipam.Gateway(p))
		}
		if lan == nil && !is.Resolver.IsValid() {
			is.Resolver = ipam.Gateway(p)
		}
	}
	if a, err := netip.ParseAddr(lan.GetGateway()); err == nil {
		is.Gateways = append(is.Gateways, a)
	}
	is.End, err = n.fabric.Veth(i.GetNetworkId(), n.guest(m), i.GetMac())
	is.Drop = func() { n.fabric.DeleteVeth(is.End) }
	return is, err
}
