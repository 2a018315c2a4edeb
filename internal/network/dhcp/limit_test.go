package dhcp

import (
	"bytes"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv6"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// The test messages contain an invalid domain name, so parse6 would fail if it decoded the name.
func TestParse6SkipsDomainNames(t *testing.T) {
	option := func(code dhcpv6.OptionCode, parts ...[]byte) []byte {
		return dhcpv6.Options{&dhcpv6.OptionGeneric{OptionCode: code, OptionData: slices.Concat(parts...)}}.ToBytes()
	}
	names := option(dhcpv6.OptionDomainSearchList, []byte{0xc0, 0})
	ip := net.ParseIP("fd07::9")
	iana := func(inIANA, inAddress []byte) []byte {
		return option(dhcpv6.OptionIANA, make([]byte, ianaFields), inIANA, option(dhcpv6.OptionIAAddr, ip, make([]byte, 8), inAddress))
	}
	header := []byte{byte(dhcpv6.MessageTypeRenew), 1, 2, 3}
	for name, options := range map[string][]byte{
		"top level":       slices.Concat(names, iana(nil, nil)),
		"IA_NA":           iana(names, nil),
		"address":         iana(nil, names),
		"relayed message": slices.Concat(option(dhcpv6.OptionRelayMsg, header, names), iana(nil, nil)),
	} {
		m, err := parse6(slices.Concat(header, options))
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if !m.Options.OneIANA().Options.OneAddress().IPv6Addr.Equal(ip) {
			t.Errorf("%s: got %s", name, m.Summary())
		}
	}
}

// repeater is a fake device that returns the same frame for a fixed number of reads, and counts
// writes.
type repeater struct {
	frame         []byte
	reads, writes int
}

func (r *repeater) Read(p []byte) (int, error) {
	if r.reads--; r.reads < 0 {
		return 0, io.EOF
	}
	return copy(p, r.frame), nil
}

func (r *repeater) Write(p []byte) (int, error) {
	r.writes++
	return len(p), nil
}

func TestBridgedRequestsAreRateLimited(t *testing.T) {
	request := newRequest(t, mac, dhcpv4.MessageTypeDiscover)
	device := &repeater{frame: frame(bytes.Repeat([]byte{2}, 6), request, request), reads: 20 * requestBurst}
	began := time.Now()
	serveDevice(device, -1, &net.Interface{Name: "x"}, func() layout.Network { return shop() })
	if allowed := requestBurst + int(time.Since(began).Seconds()+1)*requestsPerSecond; device.writes < requestBurst || device.writes > allowed {
		t.Errorf("got %d replies, want %d to %d", device.writes, requestBurst, allowed)
	}
}
