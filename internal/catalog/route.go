package catalog

import (
	"iter"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func toHost(host string) string { return "host/" + host }
func toTarget(id string) string { return "target/" + id }

func routeLinks(r *catalogv1.Route) []string {
	return []string{nameLink(r.GetMeta()), anyRoute, toHost(r.GetSpec().GetHost()), toTarget(record.RouteTarget(r))}
}

func domainLinks(d *catalogv1.Domain) []string { return append(nameLinks(d), anyRoute) }

// RoutesOfHost yields the routes that have exactly this host, in all projects.
func (st *State) RoutesOfHost(host string) iter.Seq[*catalogv1.Route] {
	return st.Routes.Linked(toHost(host))
}

// RouteBackends returns a route's machine, or the instances of its app, in any state.
func (st *State) RouteBackends(r *catalogv1.Route) []*catalogv1.Machine {
	if m := st.Machines.Get(r.GetSpec().GetMachine()); m != nil {
		return []*catalogv1.Machine{m}
	}
	if id := r.GetSpec().GetApp(); id != "" {
		return slices.Collect(st.InstancesOf(id))
	}
	return nil
}

// DomainOf returns the longest domain that contains a host, or nil.
func (st *State) DomainOf(host string) *catalogv1.Domain {
	for name, more := host, true; more; _, name, more = strings.Cut(name, ".") {
		if d := NamedIn(&st.Domains, "", name); d != nil {
			return d
		}
	}
	return nil
}

// MayRoute reports whether a host is in a domain that is granted to a project, which is given by its key.
func (st *State) MayRoute(project, host string) bool {
	return slices.Contains(st.DomainOf(host).GetSpec().GetProjects(), record.ProjectName(project))
}

// ClusterHosts returns the DNS names at which browsers reach the API. No route may serve them, because browsers send a
// host's cookies to all its ports.
func (st *State) ClusterHosts() []string {
	hosts := []string{st.Cluster.GetSettings().GetConsoleName()}
	for s := range st.Servers.Values() {
		if !record.Confined(s) { // A confined server could otherwise take any host away from its routes (A3).
			hosts = append(hosts, strings.ToLower(s.GetAddress()))
		}
	}
	return slices.DeleteFunc(hosts, func(host string) bool { return !record.IsDNSName(host) })
}

// allRoutes adds what a server needs in order to serve every route.
func (c serverScope) allRoutes() {
	c.links[anyRoute] = struct{}{}
	for id := range c.st.Domains.All() {
		c.add(KindDomain, id)
	}
	for id, r := range c.st.Routes.All() {
		c.add(KindRoute, id)
		c.add(KindMachine, r.GetSpec().GetMachine())
		if appID := r.GetSpec().GetApp(); appID != "" {
			c.add(KindApp, appID)
			c.links[toApp(appID)] = struct{}{}
			for m := range c.st.InstancesOf(appID) {
				c.add(KindMachine, m.GetMeta().GetId())
			}
		}
		secret := record.RouteCertificateSecret(r.GetSpec().GetHost())
		c.links[toName(record.InternalProject, secret)] = struct{}{}
		c.add(KindSecret, c.st.IDOfName(KindSecret, record.InternalProject, secret))
	}
}

// routesTo adds the routes to one of the server's machines, for which the server is a relay.
func (c serverScope) routesTo(m *catalogv1.Machine) {
	target := m.GetMeta().GetId()
	if of := m.GetInstanceOf(); of != nil {
		target = of.GetAppId()
	}
	c.links[toTarget(target)] = struct{}{}
	for r := range c.st.Routes.Linked(toTarget(target)) {
		c.add(KindRoute, r.GetMeta().GetId())
	}
}
