package machine

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/p2v"
	"github.com/argon-cluster/argon/internal/image/vmimport"
)

// This file applies an imported machine's original settings, unless flags override them.

// importFiles creates a machine from the files of a VM that comes from any supported virtualization
// product.
func importFiles(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.Machine, format string,
	paths []string,
) (*argonv1.ImportMachineResponse, error) {
	if format != "" || slices.ContainsFunc(paths, transfer.IsStream) {
		return importStreams(ctx, sess, c, req, format, paths)
	}
	m, err := transfer.OpenMachine(ctx, sess, c, paths)
	if err != nil {
		return nil, fmt.Errorf("machine import: %w", err)
	}
	defer m.Close()
	sess.Warn(m.Notes)
	s, had := req.GetSpec(), m.Spec
	s.Cpus, s.MemoryBytes = cmp.Or(s.GetCpus(), had.GetCpus()), cmp.Or(s.GetMemoryBytes(), had.GetMemoryBytes())
	s.Firmware, s.Model = cmp.Or(s.GetFirmware(), had.GetFirmware()), hardware.Merge(had.GetModel(), s.GetModel())
	hardware.InheritUUID(s, had.GetSystemUuid())
	s.StartOrder, s.StartDelay = cmp.Or(s.GetStartOrder(), had.GetStartOrder()), cmp.Or(s.GetStartDelay(), had.GetStartDelay())
	s.StopTimeout, s.Template = cmp.Or(s.GetStopTimeout(), had.GetStopTimeout()), s.GetTemplate() || had.GetTemplate()
	if s.Container = had.GetContainer(); s.GetContainer() != nil {
		limits := cmp.Or(had.GetLimits(), &argonv1.Limits{})
		proto.Merge(limits, s.GetLimits())
		limits.CpuPercent = min(limits.GetCpuPercent(), 100*max(s.GetCpus(), 1))
		s.Limits, s.DiskBytes = limits, had.GetDiskBytes()
	}
	if boot := s.GetDirectBoot(); boot != nil {
		boot.CommandLine = cmp.Or(boot.GetCommandLine(), had.GetDirectBoot().GetCommandLine())
	}
	var nics []p2v.NIC
	for _, n := range had.GetNetworks() {
		nic := p2v.NIC{MAC: n.GetMac()}
		for _, text := range n.GetAddresses() {
			if a, err := netip.ParseAddr(text); err == nil {
				nic.Addresses = append(nic.Addresses, a)
			}
		}
		nics = append(nics, nic)
	}
	if err := keepNICs(ctx, sess, c, s, nics); err != nil {
		return nil, err
	}
	unconnected := slices.ContainsFunc(s.GetNetworks(), func(n *argonv1.NetworkInterface) bool { return n.GetNetworkId() == "" })
	if len(nics) > 1 && unconnected && (hardware.WantsXen(s.GetModel()) || record.IsSystemContainer(s)) {
		return nil, fmt.Errorf("machine import: the machine has %d NICs, and on Xen and in a system container each needs its "+
			"own network: give --network %[1]d times", len(nics))
	}
	return importMachine(ctx, sess, c, req, m.Uploads)
}

// importStreams uploads each source sequentially, without inspecting it.
func importStreams(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.Machine, format string,
	paths []string,
) (*argonv1.ImportMachineResponse, error) {
	var disks []vmimport.Upload
	for _, path := range paths { // Open all files first, so that a problem is reported before any upload starts.
		s, err := transfer.OpenSource(sess, path)
		if err != nil {
			return nil, fmt.Errorf("machine import: %w", err)
		}
		defer s.Close()
		write := func(w io.Writer) error { _, err := io.Copy(w, s); return err }
		disks = append(disks, vmimport.Upload{Name: s.Name, Format: image.Format(format), Size: int64(s.Size), Write: write})
	}
	return importMachine(ctx, sess, c, req, disks)
}

// subnet is the IP subnet of a cluster network. Its prefix is invalid if the network has no subnet.
type subnet struct {
	network string
	netip.Prefix
}

// keepNICs gives the new machine the NIC addresses of the VM or host that is being imported.
func keepNICs(ctx context.Context, sess *session.Session, c *client.Client, s *argonv1.MachineSpec, had []p2v.NIC) error {
	if len(had) == 0 {
		return nil
	}
	networks, err := client.List[*argonv1.Network](ctx, c, "", nil)
	if err != nil {
		return err
	}
	var subnets []subnet
	for _, n := range networks {
		for _, p := range append(record.Subnets(&catalogv1.Network{Spec: n.GetSpec()}), netip.Prefix{}) {
			subnets = append(subnets, subnet{n.GetMeta().GetName(), p})
		}
	}
	for _, n := range s.GetNetworks() { // validate before the source host is stopped
		name := n.GetNetworkId()
		if name != "" && name != "user" && !slices.ContainsFunc(subnets, func(s subnet) bool { return s.network == name }) {
			return fmt.Errorf("machine import: network %q not found: see `argon network ls`", name)
		}
	}
	sess.Warn(placeNICs(s, had, subnets))
	return nil
}

// placeNICs copies the NIC addresses of the imported VM or host to the new machine's interfaces, in
// order. If the machine has no interfaces yet, each NIC joins the network whose subnet contains the
// NIC's address. If no subnet contains the first NIC's address, that NIC joins the default network.
func placeNICs(s *argonv1.MachineSpec, had []p2v.NIC, subnets []subnet) (notes []string) {
	if len(s.GetNetworks()) == 0 {
		s.Networks = interfacesFor(had, subnets)
	}
	if len(had) > len(s.GetNetworks()) {
		notes = append(notes, fmt.Sprintf("the source has %d NICs; only the first %d are imported", len(had), len(s.GetNetworks())))
	}
	for i, n := range s.GetNetworks()[:min(len(had), len(s.GetNetworks()))] {
		if n.Mac = cmp.Or(n.GetMac(), had[i].MAC); len(n.GetAddresses()) > 0 {
			continue
		}
		left, externallyAddressed := slices.Clone(had[i].Addresses), n.GetNetworkId() != ""
		for _, sub := range subnets {
			if sub.network != n.GetNetworkId() || !sub.IsValid() {
				continue
			}
			externallyAddressed = false
			if j := slices.IndexFunc(left, sub.Contains); j >= 0 {
				n.Addresses = append(n.Addresses, left[j].String())
				left = slices.Delete(left, j, j+1)
			}
		}
		if len(left) > 0 && !externallyAddressed {
			notes = append(notes, fmt.Sprintf("NIC %d is in no network that contains %v: specify one with --network", i+1, left))
		}
	}
	return notes
}

func interfacesFor(had []p2v.NIC, subnets []subnet) (list []*argonv1.NetworkInterface) {
	taken := map[string]bool{}
	join := func(n *argonv1.NetworkInterface, fits func(subnet) bool) {
		if i := slices.IndexFunc(subnets, func(s subnet) bool { return !taken[s.network] && fits(s) }); i >= 0 && n.GetNetworkId() == "" {
			n.NetworkId, taken[subnets[i].network] = subnets[i].network, true
		}
	}
	for i, nic := range had[:min(len(had), hypervisor.MaxNetworks)] {
		list = append(list, &argonv1.NetworkInterface{})
		join(list[i], func(s subnet) bool { return slices.ContainsFunc(nic.Addresses, s.Contains) })
	}
	join(list[0], func(s subnet) bool { return s.network == record.DefaultNetwork })
	return list
}
