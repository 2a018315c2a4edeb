package routes

import (
	"fmt"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/webcert"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

func show(st *catalog.State, caller authz.Rights, r *catalogv1.Route, out *argonv1.Route) bool {
	status := &argonv1.RouteStatus{Certificate: r.GetCertificate()}
	targetProblem := "the target has no healthy instance"
	for _, m := range st.RouteBackends(r) {
		if !isReachable(st, m.GetSpec()) {
			targetProblem = errNoNetwork.Error()
		} else if appplan.Serving(m) {
			status.HealthyBackends++
		}
	}
	var proxyProblem, starting string
	for _, s := range liveProxies(st) {
		switch name, problem := s.GetMeta().GetName(), s.GetProxy().GetProblem(); {
		case s.GetProxy() == nil:
			starting = name
		case problem == "":
			status.Servers = append(status.Servers, name)
		case caller.Cluster != authz.None:
			proxyProblem = fmt.Sprintf(": server %s: %s", name, problem)
		}
	}
	var pending, failure string
	switch c := r.GetCertificate(); {
	case len(status.GetServers()) == 0 && starting == "":
		failure = "no server accepts requests" + proxyProblem
	case c.GetExpires() == nil && c.GetProblem() != "":
		failure = "the host has no certificate: " + c.GetProblem()
	case c.GetExpires() == nil:
		pending = "the host has no certificate yet"
	case starting != "":
		pending = fmt.Sprintf("server %s has not started its proxy yet", starting)
	case status.GetHealthyBackends() == 0:
		pending = targetProblem
	}
	out.Status = status
	schema.SetConditions(out, pending, failure)
	return true
}

// liveProxies returns the live servers that should accept requests, by name.
func liveProxies(st *catalog.State) (list []*argonv1.Server) {
	for _, s := range resource.SortByName(st.Servers.Values()) {
		if record.ServesRoutes(s) && st.Leases.Has(s.GetMeta().GetId()) {
			list = append(list, s)
		}
	}
	return list
}

// Warnings returns the cluster warnings about the proxies and the certificates of routes.
func Warnings(st *catalog.State, now time.Time) (w []apiview.Warning) {
	for _, s := range resource.SortByName(st.Servers.Values()) {
		if problem := s.GetProxy().GetProblem(); problem != "" && st.Leases.Has(s.GetMeta().GetId()) {
			w = append(w, apiview.About("proxy", s, record.Hintf("server %s cannot serve routes: %s", s.GetMeta().GetName(), problem)))
		}
	}
	seen := map[string]bool{}
	for _, r := range resource.SortByName(st.Routes.Values()) {
		host, c := r.GetSpec().GetHost(), r.GetCertificate()
		if seen[host] {
			continue
		}
		seen[host] = true
		if c.GetProblem() != "" {
			w = append(w, apiview.About("route-certificate", r, record.Hintf("cannot obtain a certificate for %s: %s", host, c.GetProblem())))
		}
		stalled := c.GetProblem() != "" || c.GetSource() == argonv1.CertificateSource_CERTIFICATE_SOURCE_UPLOADED
		if text := webcert.Expiry(c.GetExpires().AsTime(), stalled, now); text != "" && c.GetExpires() != nil {
			w = append(w, apiview.About("route-certificate-expiry", r, record.Hintf("the certificate for %s %s", host, text)))
		}
	}
	return w
}
