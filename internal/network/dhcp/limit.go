package dhcp

import (
	"errors"

	"github.com/insomniacslk/dhcp/dhcpv6"
)

// These constants limit the rate of DHCP requests per tap device on a bridged network, where the
// DHCP server reads requests before the packet filter sees them. On an overlay network, package
// filter limits the rate instead.
const (
	requestsPerSecond = 20
	requestBurst      = 50
)

// The lengths of the fixed fields that precede nested options (RFC 8415, sections 8, 21.4 and 21.6).
const (
	messageFields = 4
	ianaFields    = 12
	addressFields = 24
)

// parse6 parses a DHCPv6 message, but decodes only the options that replyTo6 uses. Other options
// are skipped because they can hold compressed domain names. The DHCP library needs 370 ms to
// decode a single packet that is filled with such names.
func parse6(data []byte) (*dhcpv6.Message, error) {
	if len(data) < messageFields {
		return nil, errShort
	}
	m, err := dhcpv6.MessageFromBytes(data[:messageFields])
	if err != nil {
		return nil, err
	}
	return m, m.Options.FromBytesWithParser(data[messageFields:], parseOption6)
}

func parseOption6(code dhcpv6.OptionCode, data []byte) (dhcpv6.Option, error) {
	switch code {
	case dhcpv6.OptionClientID, dhcpv6.OptionServerID, dhcpv6.OptionORO:
		return dhcpv6.ParseOption(code, data)
	case dhcpv6.OptionIANA:
		if len(data) < ianaFields {
			return nil, errShort
		}
		ia := new(dhcpv6.OptIANA)
		return ia, errors.Join(ia.FromBytes(data[:ianaFields]), ia.Options.FromBytesWithParser(data[ianaFields:], parseIANAOption))
	}
	return &dhcpv6.OptionGeneric{OptionCode: code, OptionData: data}, nil
}

// parseIANAOption decodes an address without its nested options.
func parseIANAOption(code dhcpv6.OptionCode, data []byte) (dhcpv6.Option, error) {
	if code == dhcpv6.OptionIAAddr {
		return dhcpv6.ParseOption(code, data[:min(len(data), addressFields)])
	}
	return &dhcpv6.OptionGeneric{OptionCode: code, OptionData: data}, nil
}
