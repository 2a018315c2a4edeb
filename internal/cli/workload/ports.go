package workload

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
)

// preserveClientIP is the option of --publish that sets PublishedPort.preserve_client_ip.
const preserveClientIP = ",preserve-client-ip"

// AddPublish adds the --publish flag to a command.
func AddPublish(cmd *cobra.Command, ports *[]string) {
	cmd.Flags().StringArrayVarP(ports, "publish", "p", nil,
		"forward a port or range on every server, as `[IP:]HOST_PORT:PORT[/udp]`, such as 8080:80 or 5000-5009:5000-5009/udp; append "+
			preserveClientIP+" to keep source addresses (repeatable)")
}

// portPattern matches [[IP:]HOST_PORTS:]PORTS[/PROTOCOL][,preserve-client-ip].
var portPattern = regexp.MustCompile(`^(?:(?:(\[.+\]|[^:]+):)?([\d-]+):)?([\d-]+)(?:/(tcp|udp))?(` + preserveClientIP + `)?$`)

// ParsePorts parses values of --publish, and expands ranges. Without host ports, both sides are equal.
func ParsePorts(specs []string) (ports []*argonv1.PublishedPort, err error) {
	for _, spec := range specs {
		list, err := parsePort(spec)
		if err != nil {
			return nil, fmt.Errorf("invalid --publish %q (%w)", spec, err)
		}
		ports = append(ports, list...)
	}
	return ports, nil
}

func parsePort(spec string) (ports []*argonv1.PublishedPort, err error) {
	errSyntax := errors.New("want HOST_PORT:GUEST_PORT, such as 8080:80, 53:53/udp, 127.0.0.1:8080:80 or 5000-5009:5000-5009")
	m := portPattern.FindStringSubmatch(spec)
	if m == nil {
		return nil, errSyntax
	}
	address := strings.Trim(m[1], "[]")
	host, guest := cliflag.ExpandRange(cmp.Or(m[2], m[3])), cliflag.ExpandRange(m[3])
	switch _, err := netip.ParseAddr(address); {
	case host == nil || guest == nil || m[1] != "" && err != nil:
		return nil, errSyntax
	case len(host) != len(guest):
		return nil, errors.New("want two ranges of the same length")
	case len(host) > record.MaxPorts:
		return nil, fmt.Errorf("want at most %d ports; a floating IP can forward all ports", record.MaxPorts)
	}
	for i := range host {
		ports = append(ports, &argonv1.PublishedPort{
			Address: address, ClusterPort: host[i], GuestPort: guest[i], Udp: m[4] == "udp", PreserveClientIp: m[5] != "",
		})
	}
	return ports, nil
}

// FormatPorts formats ports in the syntax of --publish, with consecutive ports as ranges.
func FormatPorts(ports []*argonv1.PublishedPort) string {
	var list []string
	for len(ports) > 0 {
		n := 1
		for n < len(ports) && consecutive(ports[n-1], ports[n]) {
			n++
		}
		list, ports = append(list, formatPortRange(ports[0], ports[n-1])), ports[n:]
	}
	return strings.Join(list, ",")
}

func consecutive(a, b *argonv1.PublishedPort) bool {
	next := proto.CloneOf(a)
	next.ClusterPort++
	next.GuestPort++
	return proto.Equal(next, b)
}

func formatPortRange(first, last *argonv1.PublishedPort) string {
	text := cliflag.FormatRange(first.GetClusterPort(), last.GetClusterPort()) + ":" +
		cliflag.FormatRange(first.GetGuestPort(), last.GetGuestPort())
	if first.GetAddress() != "" {
		text = net.JoinHostPort(first.GetAddress(), text)
	}
	if first.GetUdp() {
		text += "/udp"
	}
	if first.GetPreserveClientIp() {
		text += preserveClientIP
	}
	return text
}
