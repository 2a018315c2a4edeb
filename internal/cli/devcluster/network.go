package devcluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/argon-cluster/argon/internal/host/nsenter"
)

// These constants define the addresses in a dev cluster's network namespaces. All clusters can use
// the same addresses, because the clusters are isolated from each other.
//
// A cluster has two networks. In the main network, server addresses start with netnsPrefix or
// netnsPrefix6. Clients use outsideAddress and outsideAddress6, in the namespace that holds the
// bridge. In the second network, clients use LANAddress and LANAddress6 on LANDevice, and each
// server is connected through its LANBridge.
const (
	netnsPrefix     = "10.90.0."
	netnsPrefix6    = "fd90::"
	outsideAddress  = "10.90.0.254"
	outsideAddress6 = "fd90::254"
	lanPrefix       = "10.91.0."
	lanPrefix6      = "fd91::"
	LANAddress      = "10.91.0.254"
	LANAddress6     = "fd91::254"
	LANDevice       = "lan0"
	LANBridge       = "br0"
	// mainBridge is the switch of the main network.
	mainBridge = "bridge0"
	// lanEnd is appended to a server's name to form the name of the veth peer of that server's
	// eth1.
	lanEnd = "-lan"
	// blackholeMAC is an unused MAC address. Packets sent to it are dropped silently, as on a
	// broken path.
	blackholeMAC = "02:00:00:00:00:00"
)

// network manages a cluster's network namespaces. Each server has its own namespace with two veth
// devices, eth0 and eth1. One more namespace holds the bridges and the veth peers, which are named
// after the servers. Nothing is created in the host's namespace.
type network struct{ id string }

// outside returns the name of the network namespace that holds the bridge between the servers.
func (n *network) outside() string { return n.namespace("net") }

func (n *network) namespace(server string) string { return "argon-" + n.id + "-" + server }

func (n *network) up(ctx context.Context, servers []serverState) error {
	out := n.outside()
	commands := [][]string{
		{"netns", "add", out},
		{"-n", out, "link", "set", "lo", "up"},
		{"-n", out, "link", "add", "name", mainBridge, "type", "bridge", "forward_delay", "0"},
		addAddress(out, mainBridge, outsideAddress),
		addAddress(out, mainBridge, outsideAddress6),
		{"-n", out, "link", "set", mainBridge, "up"},
		{"-n", out, "link", "add", "name", LANDevice, "type", "bridge", "forward_delay", "0"},
		addAddress(out, LANDevice, LANAddress),
		addAddress(out, LANDevice, LANAddress6),
		{"-n", out, "link", "set", LANDevice, "up"},
	}
	for _, s := range servers {
		ns := n.namespace(s.Name)
		commands = append(commands,
			[]string{"netns", "add", ns},
			[]string{"-n", out, "link", "add", s.Name, "type", "veth", "peer", "name", "eth0", "netns", ns},
			[]string{"-n", out, "link", "set", s.Name, "master", mainBridge, "up"},
			addAddress(ns, "eth0", s.Address),
			[]string{"-n", ns, "link", "set", "lo", "up"},
			[]string{"-n", ns, "link", "set", "eth0", "up"},
			[]string{"-n", out, "link", "add", s.Name + lanEnd, "type", "veth", "peer", "name", "eth1", "netns", ns},
			[]string{"-n", out, "link", "set", s.Name + lanEnd, "master", LANDevice, "up"},
			[]string{"-n", ns, "link", "add", "name", LANBridge, "type", "bridge", "forward_delay", "0"},
			addAddress(ns, LANBridge, inLAN(s.Address)),
			[]string{"-n", ns, "link", "set", LANBridge, "up"},
			[]string{"-n", ns, "link", "set", "eth1", "master", LANBridge, "up"},
		)
	}
	for _, c := range commands {
		if err := ip(ctx, c...); err != nil {
			return err
		}
	}
	return nil
}

// inLAN returns a server's address in the second network, which is the one on eth1.
func inLAN(address string) string {
	if n, ok := strings.CutPrefix(address, netnsPrefix6); ok {
		return lanPrefix6 + n
	}
	return lanPrefix + strings.TrimPrefix(address, netnsPrefix)
}

// addAddress returns the ip arguments that add an address. IPv6 addresses skip duplicate address
// detection so that they are usable immediately.
func addAddress(namespace, device, address string) []string {
	command := []string{"-n", namespace, "addr", "add", address + "/24", "dev", device}
	if strings.Contains(address, ":") {
		command[4] = address + "/64"
		command = append(command, "nodad")
	}
	return command
}

// down removes every namespace of this cluster, including those created by another process.
func (n *network) down(ctx context.Context) error {
	entries, err := os.ReadDir("/run/netns")
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("list network namespaces: %w", err)
	}
	err = nil
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), n.namespace("")) {
			err = errors.Join(err, ip(ctx, "netns", "del", e.Name()))
		}
	}
	return err
}

// setLink sets a server's link up or down.
func (n *network) setLink(ctx context.Context, server string, up bool) error {
	word := "down"
	if up {
		word = "up"
	}
	return ip(ctx, "-n", n.outside(), "link", "set", server, word)
}

// blackhole silently drops all packets that a server sends to an address.
func (n *network) blackhole(ctx context.Context, server, address string) error {
	return ip(ctx, "-n", n.namespace(server), "neigh", "replace", address, "lladdr", blackholeMAC, "dev", "eth0", "nud", "permanent")
}

// removeBlackhole undoes blackhole, so that the server resolves the address again.
func (n *network) removeBlackhole(ctx context.Context, server, address string) error {
	return ip(ctx, "-n", n.namespace(server), "neigh", "del", address, "dev", "eth0")
}

// received returns the number of bytes that a server has received on a device.
func (n *network) received(ctx context.Context, server, device string) (uint64, error) {
	out, err := exec.CommandContext(ctx, "ip", "-j", "-s", "-n", n.namespace(server), "link", "show", "dev", device).Output()
	if err != nil {
		return 0, fmt.Errorf("ip link show: %w", err)
	}
	var links []struct {
		Stats struct {
			RX struct {
				Bytes uint64 `json:"bytes"`
			} `json:"rx"`
		} `json:"stats64"`
	}
	if err := json.Unmarshal(out, &links); err != nil || len(links) != 1 {
		return 0, fmt.Errorf("ip link show returned %d links: %w", len(links), err)
	}
	return links[0].Stats.RX.Bytes, nil
}

// in runs f on a thread inside a namespace. Sockets and processes that f creates belong to that
// namespace.
func (n *network) in(namespace string, f func() error) error {
	ns, err := os.Open(filepath.Join("/run/netns", namespace))
	if err != nil {
		return fmt.Errorf("open network namespace: %w", err)
	}
	defer ns.Close()
	return nsenter.Do(ns, f)
}

// DialContext connects to an address from the network in which the dev cluster's clients run. The
// address must be numeric.
func (c *Cluster) DialContext(ctx context.Context, protocol, address string) (conn net.Conn, err error) {
	err = c.AtClients(func() (err error) {
		conn, err = (&net.Dialer{}).DialContext(ctx, protocol, address)
		return err
	})
	return conn, err
}

// ClientNamespace returns the name of the network namespace from which clients reach the servers. It
// requires Options.Netns.
func (c *Cluster) ClientNamespace() string { return c.network.outside() }

// AtClients runs f in the network from which clients reach the dev cluster. That is the host's
// network, unless the servers have network namespaces. In that case it is the namespace that holds
// the bridge. Sockets that f creates stay in that network.
func (c *Cluster) AtClients(f func() error) error {
	if c.network == nil {
		return f()
	}
	return c.network.in(c.network.outside(), f)
}

// InNetwork is like Cluster.AtClients for the network of a server that has its own namespace.
func (s *Server) InNetwork(f func() error) error { return s.cluster.network.in(s.Namespace(), f) }

// LANCable returns the name of the veth peer of the server's second NIC, eth1. The peer is in the
// network namespace from which clients outside the cluster connect.
func (s *Server) LANCable() string { return s.Name + lanEnd }

// Outside returns the prefix to put before a shell command so that the command runs in the network
// from which clients reach the dev cluster.
func (c *Cluster) Outside() string {
	if c.network == nil {
		return ""
	}
	return "ip netns exec " + c.network.outside() + " "
}

// HasNetns reports whether this host can give each server a network namespace.
func HasNetns() bool {
	_, err := exec.LookPath("ip")
	return err == nil && os.Geteuid() == 0
}

func ip(ctx context.Context, args ...string) error {
	out, err := exec.CommandContext(ctx, "ip", args...).CombinedOutput()
	if errors.Is(err, exec.ErrNotFound) {
		return errors.New("network namespaces require the `ip` command: install the package iproute2")
	}
	if err != nil {
		return fmt.Errorf("ip %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// AddTap connects a new tap device to the main network, and returns the IPv4 address that is
// reserved for the nth emulated host. The device is in the namespace of [Cluster.AtClients].
func (c *Cluster) AddTap(ctx context.Context, name string, n int) (address string, err error) {
	if c.network == nil {
		return "", fmt.Errorf("add tap device %s: the cluster has no network namespaces", name)
	}
	if err := ip(ctx, "-n", c.network.outside(), "tuntap", "add", name, "mode", "tap"); err != nil {
		return "", err
	}
	return netnsPrefix + strconv.Itoa(253-n), ip(ctx, "-n", c.network.outside(), "link", "set", name, "master", mainBridge, "up")
}

// Namespace returns the name of the server's network namespace. It requires Options.Netns.
func (s *Server) Namespace() string { return s.cluster.network.namespace(s.Name) }
