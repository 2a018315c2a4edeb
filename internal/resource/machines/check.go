package machines

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/network"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

func CheckPorts(machine string, ports []*argonv1.PublishedPort) error {
	if len(ports) > resource.MaxPorts {
		return resource.Invalidf("machine %s: too many published ports: %d (limit %d)", machine, len(ports), resource.MaxPorts)
	}
	seen := map[string][]netip.Addr{}
	for _, p := range ports {
		port := record.FormatPort(p.GetClusterPort(), p.GetUdp())
		bound := record.PortAddress(p)
		if p.GetAddress() != "" && !validPortAddress(bound) {
			return resource.Invalidf("machine %s: port %s: "+
				"invalid address %.50q (want a server's IP address, 127.0.0.1, ::1, 0.0.0.0 or ::)",
				machine, port, p.GetAddress())
		}
		if slices.ContainsFunc(seen[port], func(a netip.Addr) bool { return network.Binds(a, bound) || network.Binds(bound, a) }) {
			return resource.Invalidf("machine %s: port %s is published twice", machine, port)
		}
		seen[port] = append(seen[port], bound)
	}
	return nil
}

// validPortAddress reports whether a port may be bound to an address. The other loopback addresses
// are reserved for user-mode networking.
func validPortAddress(a netip.Addr) bool {
	return a.Zone() == "" && (a.IsGlobalUnicast() || a.IsUnspecified() || a == netip.IPv6Loopback() || a.String() == "127.0.0.1")
}

// checkNameFree returns an error if a machine, an app or an app's next instance has a name. They share one
// namespace in networks.
func checkNameFree(st *catalog.State, name string) error {
	if app, ok := resource.ByName(&st.Apps, name); ok {
		return resource.AlreadyExists(record.AppNoun(app), name)
	}
	if _, ok := resource.ByName(&st.Machines, name); ok {
		return resource.AlreadyExists("machine", name)
	}
	app, ok := resource.ByName(&st.Apps, name[:max(0, strings.LastIndex(name, "-"))])
	for n := uint32(1); ok && n <= max(1, appplan.Count(app.GetSpec())); n++ {
		if appplan.Name(app, n) == name {
			return resource.Errorf(resource.ReasonInUse, "%s: the name belongs to an instance of app %s: choose another name",
				resource.Object{Kind: "machine", Name: name}, app.GetMeta().GetName())
		}
	}
	return nil
}

// CheckPortsFree returns an error if another machine or Argon itself uses one of the ports. The
// check is cluster-wide, because a published port is opened on every server.
func CheckPortsFree(st *catalog.State, machine string, ports []*argonv1.PublishedPort) error {
	is := resource.Object{Kind: "machine", Name: machine}
	servers := sync.OnceValue(func() map[netip.Addr]string { return workload.ServerAddresses(st) })
	for _, p := range ports {
		word := record.FormatPort(p.GetClusterPort(), p.GetUdp())
		if a := record.PortAddress(p); a.IsGlobalUnicast() && servers()[a] == "" {
			return resource.Invalidf("%s: cannot publish port %s on %s: no server has that address", is, word, a)
		}
		if port := consoleip.ChallengePort(st.Cluster.GetSettings()); port != 0 && port == p.GetClusterPort() && !p.GetUdp() {
			return resource.Errorf(resource.ReasonInUse, "%s: port %s is reserved for ACME challenges: publish another port", is, word)
		}
		if port := p.GetClusterPort(); (port == record.HTTPPort || port == record.HTTPSPort) && !p.GetUdp() && st.Routes.Len() > 0 {
			return resource.Errorf(resource.ReasonInUse, "%s: port %s is used by routes: create a route, or publish another port", is, word)
		}
		for store := range st.Stores.Values() {
			if !p.GetUdp() && driver.Reserves(store.GetDeployment() != nil, p.GetClusterPort()) {
				return resource.Errorf(resource.ReasonInUse,
					"%s: port %s is reserved for the Ceph daemons of store %s: publish another port", is, word, store.GetMeta().GetName())
			}
		}
		for _, s := range resource.SortedRecords(&st.Servers) {
			if what := reservedPortUse(s, p); what != "" {
				return resource.Errorf(resource.ReasonInUse,
					"%s: port %s is used by server %s for %s: publish another port", is, word, s.GetMeta().GetName(), what)
			}
		}
		if owner := OtherPublisher(st, machine, p); owner != "" {
			return resource.Errorf(resource.ReasonInUse, "%s: port %s is already published by %s: choose another port", is, word, owner)
		}
	}
	return nil
}

// reservedPortUse returns what the server itself uses the port for, or "" if it does not use the
// port.
func reservedPortUse(s *argonv1.Server, p *argonv1.PublishedPort) string {
	if p.GetUdp() {
		if layout.IsTunnelPort(int(p.GetClusterPort())) {
			return "networks"
		}
		if p.GetClusterPort() >= layout.FirstNATPortUDP {
			return fmt.Sprintf("NAT, like all UDP ports from %d", layout.FirstNATPortUDP)
		}
		return ""
	}
	switch p.GetClusterPort() {
	case s.GetApiPort():
		return "API"
	case s.GetDataPort():
		return "volume data"
	case s.GetPeerPort():
		return "etcd peers"
	case s.GetEtcdPort():
		return "etcd clients"
	case etcd.AppPeerPort, etcd.AppPort:
		return "the app etcd"
	case layout.RelayPort:
		return "routes"
	}
	return ""
}

// OtherPublisher describes the owner of a published port. It returns "" if the port is free or belongs
// to the named workload. An app keeps its ports while it has no instance.
func OtherPublisher(st *catalog.State, name string, p *argonv1.PublishedPort) string {
	const hidden = "another project"
	for m := range st.MachinesAt(p.GetClusterPort()) {
		switch {
		case !workload.Publishes(m.GetSpec(), p):
		case !st.Owns(m):
			return hidden
		case cmp.Or(m.GetInstanceOf().GetApp(), m.GetMeta().GetName()) != name:
			return volumes.DescribeOwner(m)
		}
	}
	for app := range st.Apps.Values() {
		switch {
		case !workload.Publishes(app.GetSpec().GetTemplate(), p):
		case !st.Owns(app):
			return hidden
		case app.GetMeta().GetName() != name:
			return resource.Describe(st, record.AppNoun(app), app)
		}
	}
	return ""
}
