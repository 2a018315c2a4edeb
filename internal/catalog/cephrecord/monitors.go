package cephrecord

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
)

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
		case err != nil, port == LegacyMonitorPort && m[1] != "v2:":
			port = MonitorPort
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
