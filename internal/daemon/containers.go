package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/helpers"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/app/containerdriver"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/network/dhcp"
)

// This file: what runs copies of programs.

// ofCopies begins the ids of the processes that copies of programs are, among all that the guard
// has.
const ofCopies = "copy-"

// appsPossible says why this server can't run copies of programs.
func appsPossible() error {
	if os.Geteuid() != 0 {
		return errors.New("it does not run as root")
	}
	if _, err := exec.LookPath("runc"); err != nil {
		return errors.New("runc is not installed")
	}
	if _, err := exec.LookPath("mkfs.ext4"); err != nil {
		return errors.New("mkfs.ext4 is not installed (package e2fsprogs)")
	}
	return nil
}

// engineOf runs containers. A copy's have one directory, one after the other: what it has printed
// stays.
func engineOf(p paths, runner proc.Runner) (*container.Engine, error) {
	keeper, err := helpers.Shim(p.dir)
	if err != nil {
		return nil, err
	}
	maker, err := helpers.Setup(p.dir)
	if err != nil {
		return nil, err
	}
	return container.New(container.Options{
		Runner: runner, Shim: keeper, Setup: maker, Dir: func(id string) string { return p.container(machine.MachineOf(id)) },
	}), nil
}

// newContainers makes what the agent runs copies of programs with.
func (s *server) newContainers(m *memberParts) (hypervisor.Hypervisor, *container.Engine, error) {
	engine, err := engineOf(s.paths, s.runner)
	if err != nil {
		return nil, nil, err
	}
	return containerdriver.New(containerdriver.Options{
		Runner: s.runner, Engine: engine,
		Image: func(ctx context.Context, id string) (rootfs.Tree, error) {
			return unpacked(ctx, s.paths, m.images, m.settings(), id)
		},
		Serve: func(ctx context.Context, guestID string) (containerdriver.Service, error) {
			return m.serveCopy(ctx, s.paths.machine(guestID), machine.MachineOf(guestID))
		},
		Secrets: func(ctx context.Context, guestID string, to *container.Spec) error {
			secrets, err := m.secretsOf(ctx, m.view.State().Machines.Get(machine.MachineOf(guestID)))
			to.Files, to.Env = append(to.Files, secrets.files...), append(to.Env, secrets.variables...)
			return err
		},
	}), engine, nil
}

// unpacked is an image that lies here, unpacked once. Without an id it is empty: what runs Argon's
// own program has that mounted.
func unpacked(ctx context.Context, p paths, images *image.Store, settings *argonv1.Settings, id string) (rootfs.Tree, error) {
	dir := p.app(id)
	if t, err := rootfs.Open(dir); err == nil {
		return t, nil
	}
	if err := os.MkdirAll(p.app(""), 0o700); err != nil {
		return rootfs.Tree{}, err
	}
	if id == "" {
		root := p.app("empty")
		return rootfs.Tree{Root: root}, os.MkdirAll(root, 0o755)
	}
	return unpackImage(ctx, images.Path(id), dir, p.spool(), settings)
}

// appImages implements image.Programs.
type appImages struct {
	spool string
	// kernels are where one for machines is looked for.
	kernels []string
	// settings returns the cluster's current settings.
	settings func() *argonv1.Settings
	// transport makes all requests to registries.
	transport http.RoundTripper
}

// Pack implements image.Programs.
func (p appImages) Pack(path, name string, w io.Writer) error {
	limit, err := newUnpackLimit(p.settings(), p.spool)
	if err != nil {
		return err
	}
	img, err := rootfs.Load(path, rootfs.LoadOptions{Name: name, Spool: p.spool, MaxSpoolBytes: limit.bytes})
	if err != nil {
		return limit.explain(err)
	}
	defer img.Close()
	return img.Write(w)
}

// Pull implements image.Programs.
func (p appImages) Pull(ctx context.Context, reference string, w io.Writer) error {
	img, err := rootfs.Pull(ctx, reference, p.transport)
	if err != nil {
		return err
	}
	return img.Write(w)
}

// plugCopy makes the end of an interface of a copy of a program.
func (n *networks) plugCopy(m *argonv1.Machine, i *argonv1.NetworkInterface) (is hypervisor.Network, err error) {
	is = hypervisor.Network{Kind: hypervisor.Cable, MAC: i.GetMac()}
	network := n.view.State().Networks.Get(i.GetNetworkId())
	is.Domain = network.GetMeta().GetName() + "." + dhcp.Domain
	lan := network.GetSpec().GetBridged()
	for _, text := range slices.Concat(network.GetSpec().GetOverlay().GetSubnets(), lan.GetSubnets()) {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return is, fmt.Errorf("network %s: %w", network.GetMeta().GetName(), err)
		}
		if p.Addr().Is6() && !n.hasIPv6() {
			continue
		}
		for _, text := range i.GetAddresses() {
			if a, err := netip.ParseAddr(text); err == nil && p.Contains(a) {
				is.Addresses = append(is.Addresses, netip.PrefixFrom(a, p.Bits()))
			}
		}
		switch {
		case lan != nil:
		case p.Addr().Is6():
			is.Gateways = append(is.Gateways, ipam.Link)
		default:
			is.Gateways = append(is.Gateways, ipam.Gateway(p))
		}
		if lan == nil && !is.Resolver.IsValid() {
			is.Resolver = ipam.Gateway(p)
		}
	}
	if a, err := netip.ParseAddr(lan.GetGateway()); err == nil {
		is.Gateways = append(is.Gateways, a)
	}
	is.End, err = n.fabric.Cable(i.GetNetworkId(), m.GetMeta().GetId(), i.GetMac())
	is.Drop = func() { n.fabric.DropCable(is.End) }
	return is, err
}

// copies implements rpc.Copies.
type copies struct {
	engine *container.Engine
	agent  *agent.Agent
	// keys are those of programs; see cluster.Member.Keys.
	keys func(context.Context) (*clientv3.Client, error)
	view *catalog.View
}

// ForgetApp implements rpc.Copies.
func (c copies) ForgetApp(ctx context.Context, appID string) error {
	if c.view.State().Cluster.GetAppEtcd() == nil {
		return nil // no program has any
	}
	etcd, err := c.keys(ctx)
	if err != nil {
		return err
	}
	return appetcd.Remove(ctx, etcd, appID)
}

func (c copies) ReadLog(ctx context.Context, copyID string, q logfile.Query, send func(container.Line) error) error {
	if c.engine == nil {
		return fs.ErrNotExist
	}
	return c.engine.ReadLog(ctx, copyID, q, send)
}

func (c copies) Exec(ctx context.Context, copyID string, o container.ExecOptions) (container.Exit, error) {
	g, err := c.agent.Guest(copyID)
	if errors.Is(err, machine.ErrNotHere) {
		return container.Exit{}, fs.ErrNotExist
	}
	if err != nil {
		return container.Exit{}, err
	}
	inside, err := hypervisor.As[containerdriver.Executor](g)
	if err != nil {
		return container.Exit{}, err
	}
	return inside.Exec(ctx, o)
}
