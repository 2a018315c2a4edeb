package cephcli

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/google/renameio/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// CommonOptions holds the ceph.conf options of all clients and daemons.
const CommonOptions = `# By default, a client also accepts a monitor that has no key, and then obeys it. This stops only simple impostors.
auth_client_required = cephx
ms_mon_client_mode = secure

# Leave a silent monitor as quickly as the other monitors do.
mon_client_hunt_interval = 1
mon_client_ping_interval = 1
mon_client_ping_timeout = 3

# A client learns that a silent OSD is down only by requesting a new OSD map, which by default it does
# after waiting for 10 to 15 s. This timeout does not fail the request.
objecter_timeout = 0.5
objecter_tick_interval = 0.5
`

// Config returns the content of a ceph.conf for a client of the same cluster that has the given key. A client contacts all
// monitors at once, because the server of any one may have failed.
func (c *Client) Config(key string) ([]byte, error) {
	if strings.ContainsAny(c.FSID+key, "\r\n") {
		return nil, errors.New("write Ceph client configuration: a value contains a line break")
	}
	var monHost []string
	for _, at := range c.Monitors {
		monHost = append(monHost, "v2:"+at.String())
	}
	return fmt.Appendf(nil, `[global]
fsid = %s
mon_host = %s
key = %s
keyring = /dev/null
log_file = ""
admin_socket = ""
client_mount_timeout = 10
mon_client_hunt_parallel = 5
%s`, c.FSID, strings.Join(monHost, ","), key, CommonOptions), nil
}

// New writes a client configuration that only its owner can read to path, and returns a Client that
// uses it. The file is replaced atomically, and only if it differs.
func New(path string, c *argonv1.CephConnection, key string) (*Client, error) {
	monitors, err := ParseMonitors(c.GetMonitors())
	if err != nil {
		return nil, err
	}
	client := &Client{Conf: path, FSID: c.GetFsid(), Monitors: monitors, User: c.GetUser(), Pool: c.GetPool(), FileSystem: c.GetFileSystem()}
	config, err := client.Config(key)
	if err != nil {
		return nil, err
	}
	if old, _ := os.ReadFile(path); !bytes.Equal(old, config) {
		err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), renameio.WriteFile(path, config, 0o600))
		if err != nil {
			return nil, fmt.Errorf("write Ceph client configuration: %w", err)
		}
	}
	return client, nil
}

// These are the monitors' default ports for the two versions of Ceph's protocol.
const monitorPortV1, monitorPortV2 = 6789, 3300

// monitorPattern matches one address in Ceph's mon_host option. The groups are the protocol version,
// an IPv6 address with and without brackets, any other host, and the port.
var monitorPattern = regexp.MustCompile(`(?i)(v[12]:)?(?:\[([0-9a-f]*:[0-9a-f:]+)\]|([0-9a-f]*:[0-9a-f]*:[0-9a-f:]*)|([\w.-]+))(?::(\d+))?(?:/\d+)?`)

// ParseMonitors converts the value of a mon_host option to the monitors' addresses for protocol version 2, in order.
// Version 1 is never used, because it cannot protect the configuration that a monitor sends, which can make a client load code.
// For the same reason, host names are invalid: a forged DNS reply could name an impostor (decision 0131).
func ParseMonitors(monHost string) (list []netip.AddrPort, err error) {
	for _, m := range monitorPattern.FindAllStringSubmatch(monHost, -1) {
		port, err := strconv.ParseUint(m[5], 10, 16)
		switch {
		case err != nil, port == monitorPortV1 && m[1] != "v2:":
			port = monitorPortV2
		case m[1] == "v1:":
			continue
		}
		a, err := netip.ParseAddr(m[2] + m[3] + m[4])
		if err != nil {
			return nil, fmt.Errorf("invalid monitor %q (want an IP address, because DNS can be forged)", m[0])
		}
		list = append(list, netip.AddrPortFrom(a.Unmap(), uint16(port)))
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("no monitor in %q has an address for Ceph's protocol version 2", monHost)
	}
	slices.SortFunc(list, netip.AddrPort.Compare)
	return slices.Compact(list), nil
}
