package discovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file detects the address at which other servers reach this one, when none is configured.

// hostAddress is an address of one of this host's interfaces.
type hostAddress struct {
	ip    netip.Addr
	iface string
	// up is set if the interface is up and has a carrier.
	up bool
}

// FindAddress guesses the address at which other servers can reach this server. It uses the source
// address of the route to those servers. The "towards" argument is another server's API address, as
// "host" or "host:port", or is empty if none is known yet. The result is never a loopback address.
func FindAddress(ctx context.Context, towards string) (string, error) {
	all, err := hostAddresses()
	if err != nil {
		return "", err
	}
	var routed []netip.Addr
	if towards != "" {
		routed = append(routed, sourceAddrFor(ctx, identity.WithPort(towards, identity.DefaultAPIPort)))
	}
	// Documentation addresses (RFC 5737, RFC 3849) have no specific route, so they select the
	// default route.
	routed = append(routed, sourceAddrFor(ctx, "192.0.2.1:9"), sourceAddrFor(ctx, "[2001:db8::1]:9"))
	ip, err := pickAddress(all, routed)
	if err != nil {
		return "", err
	}
	return ip.String(), nil
}

// pickAddress chooses this host's address. The "routed" list holds the source address that the
// kernel chose for each route, or the zero Addr for a route that does not exist. pickAddress
// returns the first usable address in that list. If there is none, it considers the interfaces that
// are up, and returns their usable address if there is only one. IPv4 is preferred to IPv6.
func pickAddress(all []hostAddress, routed []netip.Addr) (netip.Addr, error) {
	for _, ip := range routed {
		if ip = normalizeAddr(ip); usable(ip) {
			return ip, nil
		}
	}
	var four, six []hostAddress
	for _, a := range all {
		a.ip = normalizeAddr(a.ip)
		switch {
		case !a.up || !usable(a.ip):
		case a.ip.Is4():
			four = append(four, a)
		default:
			six = append(six, a)
		}
	}
	candidates := four
	if len(four) == 0 {
		candidates = six
	}
	switch len(candidates) {
	case 0:
		return netip.Addr{}, errors.New("this host has only loopback and link-local addresses: " +
			"configure an address that other servers can reach, or specify one with --address")
	case 1:
		return candidates[0].ip, nil
	}
	var names []string
	for _, a := range candidates {
		names = append(names, fmt.Sprintf("%s (%s)", a.ip, a.iface))
	}
	slices.Sort(names)
	return netip.Addr{}, fmt.Errorf("this host has no default route and several addresses, %s: "+
		"specify with --address which one other servers should use",
		strings.Join(names, ", "))
}

// normalizeAddr unmaps an IPv4-mapped address and removes the zone.
func normalizeAddr(ip netip.Addr) netip.Addr { return ip.Unmap().WithZone("") }

// usable reports whether other hosts could reach an address.
func usable(ip netip.Addr) bool { return ip.IsValid() && ip.IsGlobalUnicast() }

func hostAddresses() ([]hostAddress, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list network interfaces: %w", err)
	}
	var all []hostAddress
	for _, i := range interfaces {
		addresses, err := i.Addrs()
		if err != nil {
			continue // The interface has disappeared.
		}
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				all = append(all, hostAddress{ip: p.Addr(), iface: i.Name, up: i.Flags&net.FlagUp != 0 && i.Flags&net.FlagRunning != 0})
			}
		}
	}
	return all, nil
}

// sourceAddrFor returns the source address that the kernel would use to reach hostPort, or the zero
// Addr if there is no route. It only performs a route lookup, and sends nothing.
func sourceAddrFor(ctx context.Context, hostPort string) netip.Addr {
	conn, err := new(net.Dialer).DialContext(ctx, "udp", hostPort)
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	at, _ := netip.ParseAddrPort(conn.LocalAddr().String())
	return at.Addr()
}

const (
	// addressTimeout is how long a server waits for its recorded IP address to appear on the host.
	// After that, it adopts another address of the host. The wait is needed because the network may
	// come up after the server starts.
	addressTimeout      = 30 * time.Second
	addressPollInterval = time.Second
)

// addressWait waits for a server's recorded IP address to appear on the host, and detects whether
// the host has a different address instead.
type addressWait struct {
	listAddresses func() ([]hostAddress, error)
	// find returns another address of the host, to use if the expected address does not appear. If
	// find is nil, only the expected address is acceptable.
	find           func(ctx context.Context) (string, error)
	timeout, pause time.Duration
	log            *slog.Logger
}

// AwaitAddress waits until this server's recorded address, "own", is assigned to this host, and
// returns that address. If the address is still missing after a timeout, the host may have been
// renumbered. AwaitAddress then returns the host's new address, provided that the choice is
// unambiguous. If "own" is a host name, it is returned immediately, because DNS resolves it.
func AwaitAddress(ctx context.Context, own string, log *slog.Logger) (string, error) {
	w := newAddressWait(log)
	w.find = func(ctx context.Context) (string, error) { return FindAddress(ctx, "") }
	return w.await(ctx, own)
}

// AwaitGivenAddress waits until an explicitly configured address is assigned to this host. It never
// substitutes another address.
func AwaitGivenAddress(ctx context.Context, given string, log *slog.Logger) error {
	_, err := newAddressWait(log).await(ctx, given)
	return err
}

func newAddressWait(log *slog.Logger) addressWait {
	return addressWait{listAddresses: hostAddresses, timeout: addressTimeout, pause: addressPollInterval, log: log}
}

func (w addressWait) await(ctx context.Context, own string) (string, error) {
	ip, err := netip.ParseAddr(own)
	if err != nil || ip.IsLoopback() { // A host answers on more loopback addresses than its interface lists.
		return own, nil
	}
	errLog := loop.ErrorLog{Log: w.log, Message: "waiting for this server's address"}
	for began := time.Now(); ; {
		all, err := w.listAddresses()
		if err != nil {
			return "", err
		}
		if slices.ContainsFunc(all, func(a hostAddress) bool { return normalizeAddr(a.ip) == normalizeAddr(ip) }) {
			return own, nil
		}
		missing := fmt.Errorf("%s is not an address of this host", own)
		if w.find != nil && time.Since(began) >= w.timeout {
			now, err := w.find(ctx)
			if err == nil {
				w.log.Info("server address is no longer assigned; using the host's current address", "was", own, "address", now)
				return now, nil
			}
			missing = fmt.Errorf("%w: %w", missing, err)
		}
		errLog.Report(ctx, missing)
		if err := backoff.Sleep(ctx, w.pause); err != nil {
			return "", err
		}
	}
}
