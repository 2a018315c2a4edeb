// Package sharerecord derives the addresses, clients and usage of shares from catalog records.
//
// It contains pure functions, and uses no I/O or clocks. A share is stored as a singleton app, so
// its lifecycle is in packages apps and workload. Serving and mounting belong in internal/share.
package sharerecord

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/share"
)

// VolumeName returns the name of a share's volume.
func VolumeName(name string) string { return "share-" + name }

// Named returns the app record of the named share, or nil if there is no such share.
func Named(st *catalog.State, name string) *catalogv1.App {
	if app := catalog.Named(&st.Apps, name); record.IsShare(app) {
		return app
	}
	return nil
}

// NetworkID returns the ID of the network that a file server with this spec is in.
func NetworkID(s *argonv1.MachineSpec) string {
	for _, n := range s.GetNetworks() {
		return n.GetNetworkId()
	}
	return ""
}

// Addresses returns a workload's IP addresses in a network, with IPv4 addresses first.
func Addresses(m *catalogv1.Machine, networkID string) (list []netip.Addr) {
	for _, n := range m.GetSpec().GetNetworks() {
		for _, text := range n.GetAddresses() {
			if a, err := netip.ParseAddr(text); err == nil && n.GetNetworkId() == networkID {
				list = append(list, a)
			}
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return list
}

// Mounts returns the shares that a workload mounts. It fails if a share has no address yet. It
// works on a partial view, which has a summary of every workload in the same network.
func Mounts(st *catalog.State, m *catalogv1.Machine) (list []share.Mount, err error) {
	st = st.InProjectOf(m)
	for _, use := range m.GetSpec().GetShares() {
		if use.GetPath() == "" {
			continue
		}
		if use.GetExternal() != "" {
			mount, err := externalMount(st, m, use)
			if err != nil {
				return nil, err
			}
			list = append(list, mount)
			continue
		}
		server := catalog.Named(&st.Machines, use.GetName())
		addresses := Addresses(server, NetworkID(server.GetSpec()))
		if server.GetInstanceOf() == nil || len(addresses) == 0 {
			return nil, fmt.Errorf("share %s has no file server", use.GetName())
		}
		// A direct mount bypasses the export, so it must enforce the share's setting itself.
		readOnly := use.GetReadOnly() ||
			m.GetInstanceOf() != nil && InCeph(st, use.GetName()) && Settings(Named(st, use.GetName())).GetReadOnly()
		list = append(list, share.Mount{
			Name: use.GetName(), Address: addresses[0], Path: use.GetPath(), ReadOnly: readOnly,
			Seed: use.GetSeed() && CanSeed(st, use),
		})
	}
	return list, nil
}

// ParseCIDR parses a grant's CIDR or single IP address.
func ParseCIDR(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if a, addrErr := netip.ParseAddr(text); addrErr == nil && a.Zone() == "" {
		p, err = netip.PrefixFrom(a, a.BitLen()), nil
	}
	switch {
	case err != nil || p.Addr().Is4In6():
		return netip.Prefix{}, fmt.Errorf("invalid client %.50q (want an IP address or a CIDR such as 192.0.2.0/24)", text)
	case p != p.Masked():
		return netip.Prefix{}, fmt.Errorf("CIDR %s has host bits set: use %s for the subnet or %s for the host", p, p.Masked(), p.Addr())
	}
	return p, nil
}

// Export returns the clients that a share's file server must serve. The cost is linear in their
// number, multiplied by the number of servers if the share allows any CIDR.
func Export(st *catalog.State, fileServer *catalogv1.Machine) share.Export {
	st = st.InProjectOf(fileServer)
	name, settings := fileServer.GetMeta().GetName(), fileServer.GetSpec().GetContainer().GetExport()
	e := share.Export{ServerID: fileServer.GetAssignment().GetServerId(), RootSquash: settings.GetRootSquash()}
	for m := range st.MachinesSharing(name) {
		if m.GetInstanceOf() != nil && InCeph(st, name) {
			continue // the instance mounts the subvolume directly
		}
		writes := slices.ContainsFunc(m.GetSpec().GetShares(), func(use *argonv1.ShareMount) bool {
			return use.GetName() == name && !use.GetReadOnly()
		})
		for _, a := range Addresses(m, NetworkID(fileServer.GetSpec())) {
			e.Clients = append(e.Clients, share.Client{
				Prefix: netip.PrefixFrom(a, a.BitLen()), ReadOnly: !writes || settings.GetReadOnly(), Workload: true,
				ServerID:    m.GetAssignment().GetServerId(),
				MigrationID: m.GetAssignment().GetLastMigration().GetId(),
			})
		}
	}
	for _, grant := range settings.GetAllow() {
		if p, err := ParseCIDR(grant.GetCidr()); err == nil {
			e.Clients = append(e.Clients, share.Client{Prefix: p, ReadOnly: grant.GetReadOnly() || settings.GetReadOnly()})
		}
	}
	if len(settings.GetAllow()) > 0 {
		grants := e // This copy does not grow with the exceptions.
		for _, a := range natAddresses(st, fileServer) {
			if _, granted := grants.Match(a); granted {
				e.Clients = append(e.Clients, share.Client{Prefix: netip.PrefixFrom(a, a.BitLen()), Denied: true})
			}
		}
	}
	// The sort is stable, so for the same address a workload's own entry precedes a grant, and a
	// grant precedes an exception.
	slices.SortStableFunc(e.Clients, func(a, b share.Client) int {
		return cmp.Or(cmp.Compare(b.Prefix.Bits(), a.Prefix.Bits()), a.Prefix.Addr().Compare(b.Prefix.Addr()))
	})
	e.Clients = slices.CompactFunc(e.Clients, func(a, b share.Client) bool { return a.Prefix == b.Prefix })
	return e
}

// natAddresses returns the addresses behind which NAT hides workloads: those of the servers, the file server's floating IPs,
// and the gateways of its overlay network. A CIDR that contains them must not admit every workload.
func natAddresses(st *catalog.State, fileServer *catalogv1.Machine) (list []netip.Addr) {
	for f := range st.FloatingIPsOf(fileServer.GetMeta().GetId()) {
		list = append(list, record.FloatingAddresses(f)...)
	}
	if n := st.Networks.Get(NetworkID(fileServer.GetSpec())); n.GetSpec().GetOverlay() != nil {
		for _, p := range record.Subnets(n) {
			list = append(list, ipam.Gateway(p))
		}
	}
	for s := range st.Servers.Values() {
		list = append(list, record.HostAddresses(s)...)
		if a, err := netip.ParseAddr(s.GetDataAddress()); err == nil {
			list = append(list, a.Unmap())
		}
	}
	return slices.DeleteFunc(list, netip.Addr.IsUnspecified) // A server may report it, and Ganesha takes it for every client.
}

// Users returns the sorted names of the workloads and servers that have access to a share, such as
// "app web". It includes an app whose old instances still mount the share during an update.
func Users(st *catalog.State, name string) (users []string) {
	for _, r := range st.Referrers(catalog.KindShare, &argonv1.Meta{Name: name, Project: st.Project()}) {
		kind, user := st.KnownAs(r)
		users = append(users, kind+" "+strings.TrimPrefix(user, st.Project()+"/"))
	}
	slices.Sort(users)
	return slices.Compact(users)
}

// ServerUser returns the name under which Users lists a server's mount.
func ServerUser(server, path string) string { return "server " + server + " at " + path }

// Settings returns a share's access settings.
func Settings(app *catalogv1.App) *argonv1.ShareExport {
	return app.GetSpec().GetTemplate().GetContainer().GetExport()
}

// Usage returns the last reported usage of a share, or nil if there is none. Only the report of the
// server that runs the file server counts.
func Usage(st *catalog.State, fileServer *catalogv1.Machine) *argonv1.ShareUsage {
	for _, u := range st.Usage.Get(fileServer.GetAssignment().GetServerId()).GetShares() {
		if u.GetName() == fileServer.GetMeta().GetName() && u.GetProject() == fileServer.GetMeta().GetProject() {
			return u
		}
	}
	return nil
}

// warnPercent is the usage at which a share is reported as almost full.
const warnPercent = 90

// AlmostFull reports whether a share's usage deserves a warning.
func AlmostFull(u *argonv1.ShareUsage) bool {
	return u.GetTotalBytes() > 0 && u.GetUsedBytes() >= u.GetTotalBytes()/100*warnPercent
}

// CanSeed reports whether a mount can create files with any owner, which seeding requires.
func CanSeed(st *catalog.State, use *argonv1.ShareMount) bool {
	export := Settings(Named(st, use.GetName()))
	return !use.GetReadOnly() && !export.GetReadOnly() && !export.GetRootSquash()
}
