package guestinit

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
	"github.com/insomniacslk/dhcp/dhcpv6/nclient6"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// unprivilegedSysctls let any user bind any port and use ping, as in a container.
var unprivilegedSysctls = map[string]string{"ip_unprivileged_port_start": "0", "ping_group_range": "0 2147483647"}

// connect configures all NICs with DHCP, including hotplugged ones, for as long as the machine
// runs. It returns when the first address is assigned or the timeout expires.
func connect(timeout time.Duration) error {
	for name, value := range unprivilegedSysctls {
		if err := os.WriteFile(filepath.Join("/proc/sys/net/ipv4", name), []byte(value), 0); err != nil {
			return fmt.Errorf("set network sysctl: %w", err)
		}
	}
	nics := make(chan netlink.LinkUpdate)
	if err := netlink.LinkSubscribeWithOptions(nics, nil, netlink.LinkSubscribeOptions{ListExisting: true}); err != nil {
		return fmt.Errorf("watch NICs: %w", err)
	}
	first := make(chan struct{}, 1)
	go func() {
		known := map[int]bool{}
		for nic := range nics {
			if i := nic.Attrs().Index; nic.Header.Type == unix.RTM_NEWLINK && !known[i] {
				known[i] = true
				startNIC(nic.Link, first)
			}
		}
	}()
	select {
	case <-first:
	case <-time.After(timeout):
		fmt.Println("argon: no DHCP address has been assigned yet")
	}
	return nil
}

// startNIC brings a NIC up and starts its DHCP clients.
func startNIC(nic netlink.Link, first chan<- struct{}) {
	about := nic.Attrs()
	// Assigned addresses are unique, so skip duplicate address detection.
	err := os.WriteFile(filepath.Join("/proc/sys/net/ipv6/conf", about.Name, "accept_dad"), []byte("0"), 0)
	if errors.Is(err, os.ErrNotExist) {
		err = nil // the kernel has no IPv6 support
	}
	if err := errors.Join(err, netlink.LinkSetUp(nic)); err != nil {
		fmt.Printf("argon: NIC %s: %v\n", about.Name, err)
		return
	}
	if about.Flags&net.FlagLoopback == 0 {
		go maintainLease(nic, requestDHCP4, first)
		go maintainLease(nic, requestDHCP6, first)
	}
}

// lease is a DHCP lease.
type lease struct {
	address netlink.Addr
	gateway net.IP
	// nameservers lists the DNS servers, and domain is the search domain.
	nameservers []net.IP
	domain      string
	duration    time.Duration
}

const dhcpRetryInterval = 10 * time.Second

// maintainLease acquires a lease and renews it before it expires, until the NIC is removed.
func maintainLease(nic netlink.Link, request func(context.Context, string) (lease, error), first chan<- struct{}) {
	var current lease
	for {
		if _, err := netlink.LinkByIndex(nic.Attrs().Index); err != nil {
			return
		}
		l, err := request(context.Background(), nic.Attrs().Name)
		if err != nil {
			time.Sleep(dhcpRetryInterval)
			continue
		}
		if current.address.IPNet != nil && !current.address.Equal(l.address) {
			_ = netlink.AddrDel(nic, &current.address) // the old address may have been reassigned
		}
		current = l
		if err := l.apply(nic); err != nil {
			fmt.Printf("argon: NIC %s: %v\n", nic.Attrs().Name, err)
		}
		select {
		case first <- struct{}{}:
		default: // an earlier DHCP lease has already been signaled
		}
		time.Sleep(max(l.duration/2, dhcpRetryInterval))
	}
}

// apply configures a NIC's address and default route, and DNS, from the lease.
func (l lease) apply(nic netlink.Link) error {
	if err := netlink.AddrReplace(nic, &l.address); err != nil {
		return fmt.Errorf("add address %s: %w", l.address.IPNet, err)
	}
	if l.gateway != nil {
		if err := netlink.RouteReplace(&netlink.Route{
			LinkIndex: nic.Attrs().Index, Gw: l.gateway, Priority: nic.Attrs().Index,
		}); err != nil {
			return fmt.Errorf("add route via %s: %w", l.gateway, err)
		}
	}
	if len(l.nameservers) == 0 {
		return nil
	}
	var text strings.Builder
	for _, a := range l.nameservers {
		fmt.Fprintf(&text, "nameserver %s\n", a)
	}
	if l.domain != "" {
		fmt.Fprintf(&text, "search %s\n", l.domain)
	}
	return writeFile("/etc/resolv.conf", text.String())
}

func requestDHCP4(ctx context.Context, nic string) (l lease, err error) {
	c, err := nclient4.New(nic)
	if err != nil {
		return l, err
	}
	defer c.Close()
	given, err := c.Request(ctx, dhcpv4.WithRequestedOptions(dhcpv4.OptionDomainName))
	if err != nil {
		return l, err
	}
	m := given.ACK
	l = lease{
		address:     netlink.Addr{IPNet: &net.IPNet{IP: m.YourIPAddr, Mask: m.SubnetMask()}},
		nameservers: m.DNS(), domain: m.DomainName(), duration: m.IPAddressLeaseTime(time.Hour),
	}
	if routers := m.Router(); len(routers) > 0 {
		l.gateway = routers[0]
	}
	return l, nil
}

// requestDHCP6 requests a DHCPv6 lease. The kernel learns the default route from router
// advertisements.
func requestDHCP6(ctx context.Context, nic string) (l lease, err error) {
	c, err := nclient6.New(nic)
	if err != nil {
		return l, err
	}
	defer c.Close()
	m, err := c.RapidSolicit(ctx)
	if err != nil {
		return l, err
	}
	if m.Options.OneIANA() == nil || m.Options.OneIANA().Options.OneAddress() == nil {
		return l, errors.New("DHCPv6 reply has no address")
	}
	a := m.Options.OneIANA().Options.OneAddress()
	return lease{address: netlink.Addr{IPNet: &net.IPNet{IP: a.IPv6Addr, Mask: net.CIDRMask(128, 128)}}, duration: a.ValidLifetime}, nil
}
