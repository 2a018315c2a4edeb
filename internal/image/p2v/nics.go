package p2v

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// NIC is a host's network interface.
type NIC struct {
	MAC       string
	Addresses []netip.Addr
}

var (
	// interfaceRE matches the first line of an interface and captures its name without any alias
	// suffix.
	interfaceRE = regexp.MustCompile(`^(?:\d+: )?([\w.-]+)`)
	mac         = regexp.MustCompile(`(?i)\b(?:ether|hwaddr|lladdr|address:?)\s+((?:[0-9a-f]{1,2}:){5}[0-9a-f]{1,2})\b`)
	inet        = regexp.MustCompile(`\binet6? (?:addr: ?)?([0-9a-fA-F.:]+)`)
)

// readNICs parses the output of `ip addr` or `ifconfig -a`. The devices argument lists the physical
// interfaces, if they are known. Each returned NIC also includes the IP addresses of any bridges
// and bonds that share its MAC address.
func readNICs(lines, devices []string) (nics []NIC) {
	var names []string
	macs, addresses, name := map[string]string{}, map[string][]netip.Addr{}, ""
	for _, line := range lines {
		if found := interfaceRE.FindStringSubmatch(line); found != nil {
			name = found[1]
		}
		if found := mac.FindStringSubmatch(line); found != nil && macs[name] == "" && strings.Trim(found[1], "0:") != "" {
			names, macs[name] = append(names, name), normalizeMAC(found[1])
		}
		if found := inet.FindStringSubmatch(line); found != nil {
			if a, err := netip.ParseAddr(found[1]); err == nil && a.IsGlobalUnicast() {
				addresses[name] = append(addresses[name], a)
			}
		}
	}
	for _, name := range names {
		nic := NIC{MAC: macs[name]}
		if len(devices) > 0 && !slices.Contains(devices, name) || slices.ContainsFunc(nics, func(c NIC) bool { return c.MAC == nic.MAC }) {
			continue
		}
		for _, other := range names {
			if macs[other] == nic.MAC {
				nic.Addresses = append(nic.Addresses, addresses[other]...)
			}
		}
		nics = append(nics, nic)
	}
	return nics
}

// normalizeMAC lower-cases a MAC address and restores the leading zeros that some systems omit.
func normalizeMAC(mac string) string {
	parts := strings.Split(strings.ToLower(mac), ":")
	for i, p := range parts {
		parts[i] = strings.Repeat("0", 2-len(p)) + p
	}
	return strings.Join(parts, ":")
}
