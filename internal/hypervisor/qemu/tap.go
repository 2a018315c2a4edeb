package qemu

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file connects NICs to TAP devices. Fencing does not depend on whether QEMU or vhost-net moves the packets,
// because the host's bridge drops the traffic of a guest whose lease has expired.

const vhostNetDevice = "/dev/vhost-net"

// passTap passes the queues of a TAP device to QEMU, and returns the arguments of netdev_add for them.
func (mon *monitor) passTap(ctx context.Context, n hypervisor.Network, id string) (map[string]any, error) {
	fds, err := mon.passFDs(ctx, n.Queues, id)
	if err != nil {
		return nil, err
	}
	args := map[string]any{"type": "tap", "id": id, "fds": fds}
	if !n.VhostNet {
		return args, nil
	}
	if emulated, err := mon.emulated(ctx); err != nil || emulated {
		return args, err
	}
	var workers []*os.File
	for range n.Queues {
		worker, err := os.OpenFile(vhostNetDevice, os.O_RDWR, 0)
		if err != nil {
			return args, nil //nolint:nilerr // Without vhost-net, QEMU moves the packets itself.
		}
		defer worker.Close()
		workers = append(workers, worker)
	}
	args["vhostfds"], err = mon.passFDs(ctx, workers, id+"-vhost")
	return args, err
}

// passFDs passes files to QEMU, and returns their names in the format of the option fds.
func (mon *monitor) passFDs(ctx context.Context, files []*os.File, prefix string) (string, error) {
	names := make([]string, len(files))
	for i, f := range files {
		names[i] = fmt.Sprintf("%s-%d", prefix, i)
		if err := mon.passFD(ctx, f, names[i]); err != nil {
			return "", err
		}
	}
	return strings.Join(names, ":"), nil
}

// queueProperties returns the properties of a virtio NIC that depend on its TAP device.
func queueProperties(n hypervisor.Network) (p properties) {
	if n.VhostNet {
		// The vhost-net of Linux 6.1 lacks this feature, so a guest that used it could not migrate to such a host.
		p = append(p, property{"queue_reset", false})
		p = append(p, property{"rx_queue_size", 1024}) // The default of 256 drops packets in bursts.
	}
	if queues := len(n.Queues); queues > 1 {
		// Each queue interrupts in both directions. The control queue and the configuration need one vector each.
		p = append(p, property{"mq", true}, property{"vectors", 2*queues + 2})
	}
	return p
}
