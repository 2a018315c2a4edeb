package cephfs

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// Session identifies a client of a file system.
type Session struct {
	User     string `json:"entity_id"`
	Hostname string `json:"hostname"`
	// Address is the client's address with its nonce.
	Address string `json:"-"`
}

func firstRank(c *cephcli.Client) string { return "mds." + c.FileSystem + ":0" }

// Sessions lists the clients of the file system.
func Sessions(ctx context.Context, c *cephcli.Client) (list []Session, err error) {
	var sessions []struct {
		Metadata Session `json:"client_metadata"`
		Instance string  `json:"inst"` // such as "client.4305 192.0.2.1:0/1234"
	}
	err = c.JSON(ctx, &sessions, "ceph", "tell", firstRank(c), "session", "ls")
	for _, s := range sessions {
		_, s.Metadata.Address, _ = strings.Cut(s.Instance, " ")
		list = append(list, s.Metadata)
	}
	return list, err
}

// Evict blocklists the clients with this host name, and releases their locks and capabilities.
func Evict(ctx context.Context, c *cephcli.Client, hostname string) error {
	_, err := c.Run(ctx, "ceph", "tell", firstRank(c), "session", "evict", "client_metadata.hostname="+hostname)
	return err
}

// Fence blocklists clients that may still be running. The metadata servers then drop their sessions.
// Unlike the entry that Evict adds, these entries do not expire after an hour.
func Fence(ctx context.Context, c *cephcli.Client, sessions []Session) error {
	var commands [][]string
	for _, s := range sessions {
		commands = append(commands, []string{"osd", "blocklist", "add", s.Address, strconv.Itoa(cephcli.BlocklistSeconds)})
	}
	return c.Batch(ctx, commands...)
}

// These are the monitors' default ports for the two versions of Ceph's protocol.
const monitorPortV1, monitorPortV2 = 6789, 3300

// monitorPattern matches one address in Ceph's mon_host option. The groups are the protocol version,
// an IPv6 address with and without brackets, any other host, and the port.
var monitorPattern = regexp.MustCompile(`(?i)(v[12]:)?(?:\[([0-9a-f]*:[0-9a-f:]+)\]|([0-9a-f]*:[0-9a-f]*:[0-9a-f:]*)|([\w.-]+))(?::(\d+))?(?:/\d+)?`)

// Monitors resolves the value of a mon_host option to the monitors' addresses for protocol version 2.
func Monitors(ctx context.Context, monHost string) (list []netip.AddrPort, err error) {
	for _, m := range monitorPattern.FindAllStringSubmatch(monHost, -1) {
		port, err := strconv.ParseUint(m[5], 10, 16)
		switch {
		case err != nil, port == monitorPortV1 && m[1] != "v2:":
			port = monitorPortV2
		case m[1] == "v1:":
			continue
		}
		addresses, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", m[2]+m[3]+m[4]) // the other monitors suffice
		for _, a := range addresses {
			if at := netip.AddrPortFrom(a.Unmap(), uint16(port)); !slices.Contains(list, at) {
				list = append(list, at)
			}
		}
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("no monitor in %q has an address for Ceph's protocol version 2", monHost)
	}
	return list, nil
}
