package qemu

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// publishedNetwork is the ID of the netdev that published ports are forwarded to.
const publishedNetwork = "net0"

// SetPorts implements hypervisor.Publisher. QEMU offers port forwarding only through HMP commands,
// and hostfwd_add prints nothing on success. Established connections survive the removal of their
// port.
func (g *guest) SetPorts(ctx context.Context, desired []hypervisor.Port) error {
	output, err := g.monitor.executeHMP(ctx, "info usernet")
	if err != nil {
		return fmt.Errorf("list forwarded ports: %w", err)
	}
	for _, p := range parseForwards(output) {
		if err := g.unforward(ctx, p); err != nil {
			return err
		}
	}
	for _, p := range desired {
		output, err := g.monitor.executeHMP(ctx,
			fmt.Sprintf("hostfwd_add %s %s:%s:%d-:%d",
				publishedNetwork, p.Protocol(), p.HostAddress, p.HostPort, p.GuestPort))
		if err == nil && output != "" {
			err = fmt.Errorf("guest %s: QEMU reported: %s", g.id, printable(strings.ReplaceAll(output, "\r\n", " "), maxLogLineBytes))
		}
		if err != nil {
			return fmt.Errorf("forward port %d: %w", p.GuestPort, err)
		}
	}
	return nil
}

// hostForwardRE matches a port forward in the output of `info usernet`: protocol, file descriptor,
// host address and port, guest address and port.
var hostForwardRE = regexp.MustCompile(`(TCP|UDP)\[HOST_FORWARD\]\s+\d+\s+(\S+)\s+(\d+)\s+\S+\s+(\d+)\s`)

// parseForwards parses the port forwards in the output of `info usernet`.
func parseForwards(output string) (ports []hypervisor.Port) {
	for _, m := range hostForwardRE.FindAllStringSubmatch(output, -1) {
		host, _ := strconv.Atoi(m[3])
		guest, _ := strconv.Atoi(m[4])
		ports = append(ports, hypervisor.Port{HostAddress: m[2], HostPort: host, GuestPort: guest, UDP: m[1] == "UDP"})
	}
	return ports
}

// unforward removes a port forward. It is not an error if the forward does not exist.
func (g *guest) unforward(ctx context.Context, p hypervisor.Port) error {
	_, err := g.monitor.executeHMP(ctx,
		fmt.Sprintf("hostfwd_remove %s %s:%s:%d", publishedNetwork, p.Protocol(), p.HostAddress, p.HostPort))
	return err
}
