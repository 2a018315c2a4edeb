package hostnic

import (
	"context"
	"net"
	"time"

	"github.com/vishvananda/netlink"
)

// This file finds out whether a server is still reached by others: those who answered before.

const (
	// enough is how many are asked later, and atMost how many are tried to find them.
	enough, atMost = 3, 10
	// oneTry is how long one has for an answer.
	oneTry = 300 * time.Millisecond
	// timeout is how long none may answer. It is less than the time after which machines
	// of a server that is cut off are ended.
	timeout = 2 * time.Second
)

// witnesses are other servers that answer at these addresses; without any, the routers that
// do. There may be none: then there is nothing to be cut off from.
func (k kernel) witnesses(ctx context.Context, servers []string, h Host) (list []func(context.Context) bool) {
	for _, at := range servers[:min(len(servers), atMost)] {
		answers := func(ctx context.Context) bool { return connects(ctx, at) }
		if len(list) < enough && answers(ctx) {
			list = append(list, answers)
		}
	}
	if len(list) > 0 {
		return list
	}
	for _, r := range append(h.Has[OnNIC].Routes, h.Has[OnBridge].Routes...) {
		answers := func(ctx context.Context) bool { return k.resolves(ctx, r.Gw) }
		if r.Gw.To4() != nil && answers(ctx) {
			list = append(list, answers)
		}
	}
	return list
}

// answered reports whether one of them answers in time.
func answered(ctx context.Context, list []func(context.Context) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for len(list) > 0 {
		for _, answers := range list {
			if answers(ctx) {
				return true
			}
		}
		select {
		case <-time.After(oneTry / 10): // who refuses does so at once
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// connects reports whether somebody accepts a connection.
func connects(ctx context.Context, at string) bool {
	ctx, cancel := context.WithTimeout(ctx, oneTry)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", at)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}

// resolves reports whether a router says that it has its address, where this host looks for it
// now.
func (k kernel) resolves(ctx context.Context, router net.IP) bool {
	ctx, cancel := context.WithTimeout(ctx, oneTry)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "udp", net.JoinHostPort(router.String(), "9")) // discard (RFC 863)
	if err != nil {
		return false
	}
	defer conn.Close()
	for {
		_, _ = conn.Write([]byte{0}) // has the kernel ask who has it
		if k.knows(router) {
			return true
		}
		select {
		case <-time.After(oneTry / 10):
		case <-ctx.Done():
			return false
		}
	}
}

// knows reports whether the kernel knows the hardware address of a router on the device that
// leads to it.
func (k kernel) knows(router net.IP) bool {
	routes, err := k.handle.RouteGet(router)
	if err != nil || len(routes) == 0 {
		return false
	}
	list, err := whole(func() ([]netlink.Neigh, error) { return k.handle.NeighList(routes[0].LinkIndex, netlink.FAMILY_V4) })
	if err != nil {
		return false
	}
	const known = netlink.NUD_REACHABLE | netlink.NUD_STALE | netlink.NUD_DELAY | netlink.NUD_PERMANENT
	for _, n := range list {
		if n.IP.Equal(router) && n.State&known != 0 {
			return true
		}
	}
	return false
}
