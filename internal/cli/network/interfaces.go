package network

import (
	"fmt"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
)

// NICOptions lists the options of --network that apply to both machines and apps.
const NICOptions = "ip=IP, mac=MAC, alias=NAME, allow-ip=IP, allow-mac=MAC, no-anti-spoofing, trunk=VLAN"

// NICOptionsHelp explains NICOptions.
const NICOptionsHelp = `Options:
  ip=IP, mac=MAC     use this address
  alias=NAME         add a DNS name in this network (repeatable)
  allow-ip=IP[/BITS] also allow this source address or subnet (repeatable)
  allow-mac=MAC      also allow this source MAC address (repeatable)
  no-anti-spoofing   allow any source address
  trunk=VLAN[-VLAN]  allow tagged frames in a bridged network (repeatable)`

// ParseInterfaces parses --network values: a network name followed by comma-separated options.
func ParseInterfaces(specs []string) ([]*argonv1.NetworkInterface, error) {
	var list []*argonv1.NetworkInterface
	for _, spec := range specs {
		name, rest, _ := strings.Cut(spec, ",")
		if name == "" || strings.Contains(name, "=") {
			return nil, fmt.Errorf("invalid --network %q: must start with a network name", spec)
		}
		nic := &argonv1.NetworkInterface{NetworkId: name}
		for _, option := range strings.FieldsFunc(rest, func(r rune) bool { return r == ',' }) {
			if err := setNICOption(nic, option); err != nil {
				return nil, fmt.Errorf("invalid --network %q: %w", spec, err)
			}
		}
		list = append(list, nic)
	}
	return list, nil
}

func setNICOption(nic *argonv1.NetworkInterface, option string) error {
	switch key, value, _ := strings.Cut(option, "="); {
	case key == "ip":
		nic.Addresses = append(nic.Addresses, value)
	case key == "mac":
		nic.Mac = value
	case key == "alias":
		nic.Aliases = append(nic.Aliases, value)
	case key == "allow-ip":
		nic.AllowedIps = append(nic.AllowedIps, value)
	case key == "allow-mac":
		nic.AllowedMacs = append(nic.AllowedMacs, value)
	case key == "trunk":
		ids := cliflag.ExpandRange(value)
		if ids == nil {
			return fmt.Errorf("invalid trunk %q (want a VLAN ID such as 10, or a range such as 10-19)", value)
		}
		nic.TrunkVlans = append(nic.TrunkVlans, ids...)
	case option == "no-anti-spoofing":
		nic.NoAntiSpoofing = true
	case option == "dns-ipv6":
		nic.DnsIpv6 = true
	default:
		return fmt.Errorf("unknown option %q (want %s or dns-ipv6)", option, NICOptions)
	}
	return nil
}

// FormatNICOptions formats a NIC's options, except for its own addresses, in the syntax of --network.
func FormatNICOptions(nic *argonv1.NetworkInterface) string {
	var list []string
	add := func(key string, values ...string) {
		for _, value := range values {
			list = append(list, key+"="+value)
		}
	}
	add("alias", nic.GetAliases()...)
	add("allow-ip", nic.GetAllowedIps()...)
	add("allow-mac", nic.GetAllowedMacs()...)
	for ids := nic.GetTrunkVlans(); len(ids) > 0; {
		n := 1
		for n < len(ids) && ids[n] == ids[n-1]+1 {
			n++
		}
		add("trunk", cliflag.FormatRange(ids[0], ids[n-1]))
		ids = ids[n:]
	}
	if nic.GetNoAntiSpoofing() {
		list = append(list, "no-anti-spoofing")
	}
	if nic.GetDnsIpv6() {
		list = append(list, "dns-ipv6")
	}
	return strings.Join(list, ",")
}
