package daemon

import (
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/app"
	"github.com/argon-cluster/argon/internal/agent/cephnode"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/helpers"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/app/containerdriver"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/cgroup/loopback"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file constructs the components that run app instances.

// newEngine constructs the container engine. An instance keeps the same directory when its
// container is replaced, so that its logs are preserved.
func newEngine(p paths, runner proc.Runner) (*container.Engine, error) {
	shimPath, err := helpers.Shim(p.dir)
	if err != nil {
		return nil, err
	}
	setupPath, err := helpers.Setup(p.dir)
	if err != nil {
		return nil, err
	}
	return container.New(container.Options{
		Runner: runner, Shim: shimPath, Setup: setupPath,
		Dir: func(id string) string { return p.guestDirs().Container(machine.MachineOf(id)) },
	}), nil
}

// newContainers constructs the driver and engine with which the agent runs app instances.
func (s *server) newContainers(m *components) (hypervisor.Hypervisor, *container.Engine, error) {
	engine, err := newEngine(s.paths, s.runner)
	if err != nil {
		return nil, nil, err
	}
	return containerdriver.New(containerdriver.Options{
		Runner: s.runner, Engine: engine, Dir: s.paths.machine, ServerMounts: m.mounts, Log: s.Log,
		OpenHostNetwork: func(guestID string, pid int) error {
			return s.openHostNetwork(m.view.State().Machines.Get(machine.MachineOf(guestID)), pid)
		},
		Image: func(ctx context.Context, id string) (rootfs.Tree, error) {
			return m.appImages.Unpacked(ctx, m.images, id, nil)
		},
		Serve: func(ctx context.Context, guestID string) (containerdriver.Service, error) {
			return m.apps.ServeInstance(ctx, s.paths.machine(guestID), machine.MachineOf(guestID))
		},
		Shares: func(ctx context.Context, guestID string, to *container.Spec) error {
			st, id := m.view.State(), machine.MachineOf(guestID)
			instance := st.Machines.Get(id)
			if err := app.AddShares(ctx, st, m.ceph, instance, s.paths.guestDirs().Container(id), to); err != nil {
				return err
			}
			password := func(name string) (string, error) { return m.secrets.Password(ctx, instance, name) }
			return app.PrepareExternalMounts(ctx, to.Shares, password)
		},
		Secrets: func(ctx context.Context, guestID string, to *container.Spec) error {
			resolved, err := m.secrets.Resolve(ctx, m.view.State().Machines.Get(machine.MachineOf(guestID)))
			to.Files, to.Env = append(to.Files, resolved.Files...), append(to.Env, resolved.Variables...)
			return err
		},
	}), engine, nil
}

// openHostNetwork implements containerdriver.Options.OpenHostNetwork.
func (s *server) openHostNetwork(instance *catalogv1.Machine, pid int) error {
	if s.NoOutboundReason != "" { // The shim may then be in the daemon's own cgroup.
		return errors.New("use the host network: " + s.NoOutboundReason)
	}
	// A tenant could take these ports while their owners restart. It would then read the DNS queries of other projects,
	// obtain certificates for their hosts, or pose as a monitor of a Ceph store that is added later.
	reserved := loopback.Ports{
		TCP: append(driver.MonitorPorts(), loopback.DNSPort, record.HTTPPort, record.HTTPSPort),
		UDP: []uint16{loopback.DNSPort, dhcp.Port, dhcp.Port6},
	}
	if instance != nil && record.MayPoseAsHost(instance) {
		reserved = loopback.Ports{}
	}
	dir, err := cgroup.DirOf(pid)
	if err == nil {
		err = loopback.Exempt(dir, s.clusterPorts(cephnode.PortsBlocked(s.paths.cephSockets()), nil), reserved, layout.MarkHostNetwork)
	}
	if err != nil {
		return fmt.Errorf("use the host network: %w", err)
	}
	return nil
}
