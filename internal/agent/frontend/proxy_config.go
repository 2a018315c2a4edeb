package frontend

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/proxy"
	"github.com/argon-cluster/argon/internal/resource/routes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// configOf returns the configuration of a server's proxy, without its keys. The same state gives the same result.
func configOf(st *catalog.State, serverID string) proxy.Config {
	own := st.Servers.Get(serverID)
	c := proxy.Config{ServerID: serverID, Servers: map[string]proxy.Server{}, Local: localPorts(st, serverID)}
	for id, s := range st.Servers.All() {
		c.Servers[id] = proxy.Server{Relay: hostPort(s.GetAddress(), layout.RelayPort), Public: record.ServesRoutes(s)}
	}
	if record.ServesRoutes(own) {
		c.Sites, c.Thumbprint, c.WorkloadSubnets = sitesOf(st), st.Cluster.GetAcmeThumbprint(), overlaySubnets(st, serverID)
		c.Address, _ = netip.ParseAddr(own.GetAddress()) // A server with a host name is in no allowed range.
	}
	return c
}

func hostPort(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }

func targetOf(r *catalogv1.Route, m *catalogv1.Machine) network.Target {
	return network.Target{MachineID: m.GetMeta().GetId(), GuestPort: uint16(r.GetSpec().GetPort())}
}

// localPorts omits the workloads without a guest, whose addresses this host may route to another network. It also omits the
// cluster's ports for an app in the host network.
func localPorts(st *catalog.State, serverID string) (ports []proxy.LocalPort) {
	clusterPorts := layout.UnderlayOf(st, serverID).Ports
	for r := range st.Routes.Values() {
		for _, m := range st.RouteBackends(r) {
			address := routes.BackendAddress(st, m.GetSpec())
			reserved := m.GetSpec().GetContainer().GetHostNetwork() && slices.Contains(clusterPorts, targetOf(r, m).GuestPort)
			if address != "" && !reserved && m.GetAssignment().GetServerId() == serverID && record.HasGuest(m) {
				ports = append(ports, proxy.LocalPort{Target: targetOf(r, m), Address: hostPort(address, int(r.GetSpec().GetPort()))})
			}
		}
	}
	return ports
}

func overlaySubnets(st *catalog.State, serverID string) (subnets []netip.Prefix) {
	for m := range st.MachinesOn(serverID) {
		for _, nic := range m.GetSpec().GetNetworks() {
			if n := st.Networks.Get(nic.GetNetworkId()); n.GetSpec().GetOverlay() != nil {
				subnets = append(subnets, record.Subnets(n)...)
			}
		}
	}
	slices.SortFunc(subnets, netip.Prefix.Compare)
	return slices.Compact(subnets)
}

func sitesOf(st *catalog.State) []proxy.Site {
	sites := map[string]proxy.Site{}
	for r := range st.Routes.Values() {
		s := sites[r.GetSpec().GetHost()]
		s.Host, s.ChallengeToken = r.GetSpec().GetHost(), cmp.Or(s.ChallengeToken, r.GetChallengeToken())
		s.Routes = append(s.Routes, routeOf(st, r))
		sites[s.Host] = s
	}
	for d := range st.Domains.Values() {
		if name := d.GetMeta().GetName(); len(sites[name].Routes) == 0 && hidesFromWildcard(st, name) {
			sites[name] = proxy.Site{Host: name}
		}
	}
	for _, host := range st.ClusterHosts() {
		sites[host] = proxy.Site{Host: host}
	}
	return slices.SortedFunc(maps.Values(sites), func(a, b proxy.Site) int { return cmp.Compare(a.Host, b.Host) })
}

// hidesFromWildcard reports whether a domain's own name matches a wildcard of a project to which it is not granted.
func hidesFromWildcard(st *catalog.State, domain string) bool {
	_, parent, _ := strings.Cut(domain, ".")
	for r := range st.RoutesOfHost("*." + parent) {
		return !st.MayRoute(r.GetMeta().GetProject(), domain)
	}
	return false
}

func routeOf(st *catalog.State, r *catalogv1.Route) proxy.Route {
	spec := r.GetSpec()
	route := proxy.Route{
		ID: r.GetMeta().GetId(), PathPrefix: strings.ToLower(spec.GetPathPrefix()),
		Hold: wantsInstances(st.Apps.Get(spec.GetApp())) || record.ToRun(st.Machines.Get(spec.GetMachine())),
	}
	for _, text := range spec.GetAllowedSources() {
		source, _ := netip.ParsePrefix(text) // An invalid prefix contains no address.
		route.AllowedSources = append(route.AllowedSources, source)
	}
	for _, m := range st.RouteBackends(r) {
		if a := m.GetAssignment(); a.GetServerId() != "" {
			route.Backends = append(route.Backends, proxy.Backend{
				Target: targetOf(r, m), ServerID: a.GetServerId(), Epoch: a.GetEpoch(), Healthy: appplan.Serving(m),
			})
		}
	}
	return route
}

func wantsInstances(app *catalogv1.App) bool {
	return app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && (app.GetSpec().GetInstances() > 0 || app.GetSpec().GetEverywhere())
}
