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

// forAll are settings of the network by which programs may do what they may in containers, whoever
// they run as: use any port, and ping.
var forAll = map[string]string{"ip_unprivileged_port_start": "0", "ping_group_range": "0 2147483647"}

// connect gives all network cards their addresses, those that come later, too, for as long as the
// machine runs. It returns when the first address has come, or patience is over.
func connect(timeout time.Duration) error {
	for name, value := range forAll {
		if err := os.WriteFile(filepath.Join("/proc/sys/net/ipv4", name), []byte(value), 0); err != nil {
			return fmt.Errorf("opening ports to the program: %w", err)
		}
	}
	nics := make(chan netlink.LinkUpdate)
	if err := netlink.LinkSubscribeWithOptions(nics, nil, netlink.LinkSubscribeOptions{ListExisting: true}); err != nil {
		return fmt.Errorf("looking for network cards: %w", err)
	}
	first := make(chan struct{}, 1)
	go func() {
		known := map[int]bool{}
		for nic := range nics {
			if i := nic.Attrs().Index; nic.Header.Type == unix.RTM_NEWLINK && !known[i] {
				known[i] = true
				begin(nic.Link, first)
			}
		}
	}()
	select {
	case <-first:
	case <-time.After(timeout):
		fmt.Println("argon: no network has given this machine an address yet")
	}
	return nil
}

// begin has a card used.
func begin(nic netlink.Link, first chan<- struct{}) {
	about := nic.Attrs()
	// Its addresses are its own: whether others have them need not be found out.
	err := os.WriteFile(filepath.Join("/proc/sys/net/ipv6/conf", about.Name, "accept_dad"), []byte("0"), 0)
	if errors.Is(err, os.ErrNotExist) {
		err = nil // a kernel without IPv6
	}
	if err := errors.Join(err, netlink.LinkSetUp(nic)); err != nil {
		fmt.Printf("argon: network card %s: %v\n", about.Name, err)
		return
	}
	if about.Flags&net.FlagLoopback == 0 {
		go keep(nic, ask4, first)
		go keep(nic, ask6, first)
	}
}

// lease is what a network gives: an address, for a while.
type lease struct {
	address netlink.Addr
	gateway net.IP
	// names are of who knows names, and domain is where they are looked for.
	names  []net.IP
	domain string
	lasts  time.Duration
}

const askAgain = 10 * time.Second

// keep asks for an address until there is one, and again before it is over, until the card is gone.
func keep(nic netlink.Link, ask func(context.Context, string) (lease, error), first chan<- struct{}) {
	var has lease
	for {
		if _, err := netlink.LinkByIndex(nic.Attrs().Index); err != nil {
			return
		}
		l, err := ask(context.Background(), nic.Attrs().Name)
		if err != nil {
			time.Sleep(askAgain)
			continue
		}
		if has.address.IPNet != nil && !has.address.Equal(l.address) {
			_ = netlink.AddrDel(nic, &has.address) // it may be another's now
		}
		has = l
		if err := l.use(nic); err != nil {
			fmt.Printf("argon: network card %s: %v\n", nic.Attrs().Name, err)
		}
		select {
		case first <- struct{}{}:
		default: // somebody was first
		}
		time.Sleep(max(l.lasts/2, askAgain))
	}
}

// use gives a card what was given.
func (l lease) use(nic netlink.Link) error {
	if err := netlink.AddrReplace(nic, &l.address); err != nil {
		return fmt.Errorf("address %s: %w", l.address.IPNet, err)
	}
	if l.gateway != nil {
		if err := netlink.RouteReplace(&netlink.Route{LinkIndex: nic.Attrs().Index, Gw: l.gateway, Priority: nic.Attrs().Index}); err != nil {
			return fmt.Errorf("route by %s: %w", l.gateway, err)
		}
	}
	if len(l.names) == 0 {
		return nil
	}
	var text strings.Builder
	for _, a := range l.names {
		fmt.Fprintf(&text, "nameserver %s\n", a)
	}
	if l.domain != "" {
		fmt.Fprintf(&text, "search %s\n", l.domain)
	}
	return writeFile("/etc/resolv.conf", text.String())
}

// ask4 asks for an address of IPv4.
func ask4(ctx context.Context, nic string) (l lease, err error) {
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
		address: netlink.Addr{IPNet: &net.IPNet{IP: m.YourIPAddr, Mask: m.SubnetMask()}},
		names:   m.DNS(), domain: m.DomainName(), lasts: m.IPAddressLeaseTime(time.Hour),
	}
	if routers := m.Router(); len(routers) > 0 {
		l.gateway = routers[0]
	}
	return l, nil
}

// ask6 asks for one of IPv6. The way out is told by routers, to the kernel.
func ask6(ctx context.Context, nic string) (l lease, err error) {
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
		return l, errors.New("it gives none")
	}
	a := m.Options.OneIANA().Options.OneAddress()
	return lease{address: netlink.Addr{IPNet: &net.IPNet{IP: a.IPv6Addr, Mask: net.CIDRMask(128, 128)}}, lasts: a.ValidLifetime}, nil
}
