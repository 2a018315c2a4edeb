package record

import (
	"cmp"
	"regexp"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The TCP ports on which routes are served.
const HTTPPort, HTTPSPort = 80, 443

// RouteCertificatePrefix starts the names of the internal secrets that hold the certificates of routes.
const RouteCertificatePrefix = "route-certificate-"

// dnsName matches a lowercase host name whose last label starts with a letter, unlike an IP address.
var dnsName = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// IsDNSName reports whether name is a lowercase DNS name outside argon.internal.
func IsDNSName(name string) bool {
	return len(name) <= 253 && dnsName.MatchString(name) && ValidAddress(name)
}

// ServesRoutes reports whether a server accepts requests for routes. A confined server must not have their keys (A3).
func ServesRoutes(s *argonv1.Server) bool { return HasRole(s, RoleVote) }

// RouteCertificateSecret returns the name of the internal secret that holds a host's certificate.
func RouteCertificateSecret(host string) string { return RouteCertificatePrefix + host }

// DomainSecrets returns the names of the internal secrets that hold a domain's key and its DNS credentials.
func DomainSecrets(d *catalogv1.Domain) (key, dnsCredentials string) {
	id := strings.ToLower(d.GetMeta().GetId())
	return "domain-key-" + id, "domain-dns-" + id
}

var notInRouteName = regexp.MustCompile(`[^a-z0-9._-]`)

// ParseRoute splits HOST[/PATH] into a host and a path prefix, and derives a name for the route.
func ParseRoute(text string) (name, host, pathPrefix string) {
	host, path, _ := strings.Cut(strings.TrimPrefix(text, "https://"), "/")
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	if path = strings.Trim(path, "/"); path != "" {
		pathPrefix = "/" + path
	}
	name = strings.ToLower(strings.Replace(host, "*", "wildcard", 1) + pathPrefix)
	return notInRouteName.ReplaceAllString(name, "_"), host, pathPrefix
}

// RouteTarget returns the ID of a route's app or machine.
func RouteTarget(r *catalogv1.Route) string {
	return cmp.Or(r.GetSpec().GetApp(), r.GetSpec().GetMachine())
}
