// Package routes holds the rules of routes and domains, and reads the access logs (docs/decisions/0124). Serving routes
// belongs in package network/proxy, and obtaining their certificates in package controller/certificates.
package routes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// maxRoutes limits the routes that a project's members can create. Each takes memory and log space on every server.
const maxRoutes = 200

var validName = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,252}$`)

// Kind returns the rules of routes.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.Route, *argonv1.Route]{
		CheckName: checkName, Check: checkGrant, Default: normalize, Validate: validate, Plan: plan, Show: show,
		Delete: func(ctx context.Context, w standard.Write, r *catalogv1.Route) error { return checkGrant(ctx, w, r, r) },
	}
}

func checkName(name string) error {
	if !validName.MatchString(name) {
		return resource.Invalidf(`invalid route name %.80q (want up to 253 lowercase letters, digits, ".", "_" and "-")`, name)
	}
	return nil
}

// checkGrant lets a project's members use only its domains. Only a cluster admin can change a route outside them.
func checkGrant(ctx context.Context, w standard.Write, old, r *catalogv1.Route) error {
	if resource.IsClusterAdmin(ctx, w.State) {
		return nil
	}
	project := w.State.Project()
	for _, host := range []string{r.GetSpec().GetHost(), cmp.Or(old, r).GetSpec().GetHost()} {
		if !w.State.MayRoute(project, host) {
			return resource.Errorf(resource.ReasonNotAllowed, "a cluster admin has not granted a domain with the host %.253q to project %s",
				host, record.ProjectName(project)).Suggest(resource.Remedy(resource.ActionList, catalog.KindDomain, ""))
		}
	}
	if host := r.GetSpec().GetHost(); takesFromWildcard(w.State, host) {
		return resource.Errorf(resource.ReasonInUse,
			"a wildcard route of another project serves %.253s: ask a cluster admin to create the route", host)
	}
	if old == nil && len(slices.Collect(w.State.Routes.InProject())) >= maxRoutes {
		return resource.Errorf(resource.ReasonTooMany, "project %s: only a cluster admin may create more than %d routes",
			record.ProjectName(project), maxRoutes)
	}
	return nil
}

// takesFromWildcard reports whether a new route for a host would take its requests from another project's wildcard route. A domain
// with the host's own name permits that.
func takesFromWildcard(st *catalog.State, host string) bool {
	if st.DomainOf(host).GetMeta().GetName() == host || len(slices.Collect(st.RoutesOfHost(host))) > 0 {
		return false
	}
	_, parent, _ := strings.Cut(host, ".")
	return slices.ContainsFunc(slices.Collect(st.RoutesOfHost("*."+parent)), func(r *catalogv1.Route) bool { return !st.Owns(r) })
}

func normalize(_ context.Context, _ *catalog.State, r *catalogv1.Route) error {
	s := r.GetSpec()
	if strings.HasPrefix(s.GetPathPrefix(), "/") {
		s.PathPrefix = strings.TrimSuffix(path.Clean(s.GetPathPrefix()), "/")
	}
	for i, text := range s.GetAllowedSources() {
		if a, err := netip.ParseAddr(text); err == nil && a.Zone() == "" {
			s.AllowedSources[i] = netip.PrefixFrom(a, a.BitLen()).String()
		}
	}
	return nil
}

func validate(r *catalogv1.Route) error {
	s := r.GetSpec()
	if !record.IsDNSName(strings.TrimPrefix(s.GetHost(), "*.")) {
		return fmt.Errorf("invalid host %q (want a lowercase DNS name outside argon.internal, in Punycode if necessary)", s.GetHost())
	}
	for _, text := range s.GetAllowedSources() {
		switch p, err := netip.ParsePrefix(text); {
		case err != nil || p.Addr().Is4In6():
			return fmt.Errorf("invalid allowed source %q (want an IP address, or a subnet such as 192.0.2.0/24)", text)
		case p != p.Masked():
			return fmt.Errorf("invalid allowed source %q (want %s or %s)", text, p.Addr(), p.Masked())
		}
	}
	return nil
}

func plan(ctx context.Context, w standard.Write, old, r *catalogv1.Route) error {
	st, is := w.State, resource.Object{Kind: catalog.KindRoute, Name: r.GetMeta().GetName()}
	w.Txn.Serialize(st.Revision) // The checks span routes, domains and published ports.
	if old.GetSpec().GetHost() != r.GetSpec().GetHost() {
		r.Certificate, r.ChallengeToken = nil, ""
	}
	if record.RouteTarget(old) != record.RouteTarget(r) {
		if err := checkTarget(st, r.GetSpec()); err != nil {
			return resource.Errorf(resource.ReasonUnsuitable, "%s: %w", is, err)
		}
	}
	if app := st.Apps.Get(r.GetSpec().GetApp()); app != nil && !resource.IsClusterAdmin(ctx, st) {
		if err := checkTenantTarget(st, app, !proto.Equal(old.GetSpec(), r.GetSpec())); err != nil {
			return resource.Errorf(resource.ReasonNotAllowed, "%s: %w", is, err)
		}
	}
	if err := cmp.Or(checkUnique(st, r), checkPorts(st)); err != nil {
		return resource.Errorf(resource.ReasonInUse, "%s: %w", is, err)
	}
	for other := range st.RoutesOfHost(r.GetSpec().GetHost()) {
		above := strings.HasPrefix(r.GetSpec().GetPathPrefix(), other.GetSpec().GetPathPrefix()+"/")
		if above && len(other.GetSpec().GetAllowedSources()) > 0 && len(r.GetSpec().GetAllowedSources()) == 0 {
			w.Warnf("%s accepts all clients: the allowed sources of route %s do not apply to it", is, other.GetMeta().GetName())
		}
	}
	return nil
}

// checkTenantTarget reports why a tenant may not route to an app. The instances count too, because a stalled update keeps
// their former privileges.
func checkTenantTarget(st *catalog.State, app *catalogv1.App, specChanges bool) error {
	what, usesHost := tenancy.Reserved(st, app), false
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		what, usesHost = cmp.Or(what, tenancy.Reserved(st, m)), usesHost || m.GetSpec().GetContainer().GetHostNetwork()
	}
	project := st.ProjectByKey(app.GetMeta().GetProject())
	switch {
	case what != "":
		return fmt.Errorf("only a cluster admin may route to %s", what)
	case !specChanges:
		return nil
	case usesHost && !record.HasHostAccess(project, argonv1.HostAccess_HOST_ACCESS_HOST_NETWORK):
		return errors.New("an instance uses the host network, which is no longer allowed in the project")
	}
	return tenancy.CheckRequiredGrants(st, app)
}

func checkTarget(st *catalog.State, s *argonv1.RouteSpec) error {
	app, m := st.Apps.Get(s.GetApp()), st.Machines.Get(s.GetMachine())
	spec := cmp.Or(app.GetSpec().GetTemplate(), m.GetSpec())
	switch {
	case app.GetDesired() == removed || m.GetRun().GetDesired() == removed:
		return errors.New("the target is being removed")
	case record.ServesShare(spec):
		return errors.New("the target must be an app or a machine, and not a share")
	case m.GetInstanceOf() != nil:
		return fmt.Errorf("%s is an instance of app %s: route to the app", m.GetMeta().GetName(), m.GetInstanceOf().GetApp())
	case !isReachable(st, spec):
		return errNoNetwork
	}
	return nil
}

const removed = argonv1.DesiredState_DESIRED_STATE_REMOVED

var errNoNetwork = errors.New("the target has no NIC in an overlay network: connect it to one")

func overlayNIC(st *catalog.State, s *argonv1.MachineSpec) *argonv1.NetworkInterface {
	for _, nic := range s.GetNetworks() {
		if st.Networks.Get(nic.GetNetworkId()).GetSpec().GetOverlay() != nil {
			return nic
		}
	}
	return nil
}

func isReachable(st *catalog.State, s *argonv1.MachineSpec) bool {
	return s.GetContainer().GetHostNetwork() || overlayNIC(st, s) != nil
}

// BackendAddress returns the IP address at which a workload's own server reaches it, or "". An address in a bridged
// network does not count, because the guest could claim that of any host.
func BackendAddress(st *catalog.State, s *argonv1.MachineSpec) string {
	if s.GetContainer().GetHostNetwork() {
		return "127.0.0.1"
	}
	return cmp.Or(overlayNIC(st, s).GetAddresses()...)
}

// checkUnique keeps a host in one project, because browsers do not isolate the paths of a host from each other.
func checkUnique(st *catalog.State, r *catalogv1.Route) error {
	host, prefix := r.GetSpec().GetHost(), r.GetSpec().GetPathPrefix()
	if slices.Contains(st.ClusterHosts(), host) {
		return fmt.Errorf("%s is the name of the console or of a server: choose another host", host)
	}
	for other := range st.RoutesOfHost(host) {
		switch {
		case other.GetMeta().GetId() == r.GetMeta().GetId():
		case !st.Owns(other):
			return fmt.Errorf("another project has a route for %s", host)
		case strings.EqualFold(other.GetSpec().GetPathPrefix(), prefix) && other.GetMeta().GetName() != r.GetMeta().GetName():
			return fmt.Errorf("route %s already serves %s%s", other.GetMeta().GetName(), host, prefix)
		}
	}
	return nil
}

func checkPorts(st *catalog.State) error {
	for _, port := range []uint32{record.HTTPPort, record.HTTPSPort} {
		if owner := machines.OtherPublisher(st, "", &argonv1.PublishedPort{ClusterPort: port}); owner != "" {
			return fmt.Errorf("routes need port %d, which is published by %s: unpublish it first", port, owner)
		}
	}
	if set := st.Cluster.GetSettings(); set.GetAcmeHttpPort() == record.HTTPSPort {
		return fmt.Errorf("routes need port %d, which is the ACME challenge port", record.HTTPSPort)
	}
	return nil
}
