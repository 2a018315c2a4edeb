package certificates

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/webcert"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

const (
	fromClusterCA = argonv1.CertificateSource_CERTIFICATE_SOURCE_UNSPECIFIED
	fromUpload    = argonv1.CertificateSource_CERTIFICATE_SOURCE_UPLOADED
	fromACME      = argonv1.CertificateSource_CERTIFICATE_SOURCE_ACME
)

// These prefixes start the webcert.Certificate.Origin of a route's certificate. An ACME directory has neither.
const clusterCAOrigin, uploadOrigin = "cluster-ca:", "upload:"

// request describes a certificate that the cluster should have. It holds everything that affects an order, so a request
// that changes cancels its order and ends its backoff.
type request struct {
	// secret is the name of the internal secret for the certificate.
	secret, host string
	// project is the key of the project that has the host's routes. For the console, it is record.InternalProject.
	project string
	source  argonv1.CertificateSource
	// origin is the webcert.Certificate.Origin that the certificate must have.
	origin                  string
	directory, email, caPEM string
	// domainID is empty if the host has no domain.
	domainID         string
	domainGeneration int64
	// challengeAt has the console's IP and challenge port, and whether the proxies answer there. The port is briefly closed
	// when they take it over.
	challengeAt string
}

func (r request) isConsole() bool { return r.secret == webcert.ConsoleSecret }

// requestsOf returns the cluster's requests by the names of their secrets.
func requestsOf(st *catalog.State) map[string]request {
	all := map[string]request{}
	for route := range st.Routes.Values() {
		r := routeRequest(st, route.GetSpec().GetHost())
		r.project = route.GetMeta().GetProject()
		all[r.secret] = r
	}
	if set := st.Cluster.GetSettings(); consoleip.UsesACME(set) {
		r := acmeRequest(st, webcert.ConsoleSecret, set.GetConsoleName())
		r.project = record.InternalProject
		r.challengeAt = fmt.Sprint(set.GetConsoleIp(), " ", consoleip.ChallengePort(set), st.Routes.Len() > 0)
		all[r.secret] = r
	}
	return all
}

func acmeRequest(st *catalog.State, secret, host string) request {
	set, domain := st.Cluster.GetSettings(), st.DomainOf(host).GetMeta()
	return request{
		secret: secret, host: host, source: fromACME,
		// A rotation of the cluster CA replaces all keys that a former voter may have.
		origin:    set.GetAcmeDirectory() + " " + record.CAID(st.Cluster.GetCaCertificatePem()),
		directory: set.GetAcmeDirectory(), email: set.GetAcmeEmail(), caPEM: set.GetAcmeCaPem(),
		domainID: domain.GetId(), domainGeneration: int64(domain.GetGeneration()),
	}
}

func routeRequest(st *catalog.State, host string) request {
	r, domain := acmeRequest(st, record.RouteCertificateSecret(host), host), st.DomainOf(host).GetSpec()
	switch {
	case domain.GetCertificatePem() != "":
		r.source, r.origin = fromUpload, fmt.Sprintf("%s%x", uploadOrigin, sha256.Sum256([]byte(domain.GetCertificatePem())))
	case domain.GetClusterCa() || r.directory == "":
		r.source, r.origin = fromClusterCA, clusterCAOrigin+record.CAID(st.Cluster.GetCaCertificatePem())
	}
	return r
}

// due returns the time from which c needs to be replaced. It is zero if c does not fit the request.
func (r request) due(c webcert.Certificate) time.Time {
	switch {
	case c.TLS == nil || c.Origin != r.origin || c.TLS.Leaf.VerifyHostname(r.host) != nil:
		return time.Time{}
	case r.source == fromUpload:
		return c.TLS.Leaf.NotAfter.AddDate(100, 0, 0) // Only an administrator can renew it.
	}
	return webcert.RenewAt(c.TLS.Leaf)
}

// sourceOf returns the source of a route's certificate. If there is none yet, it returns the requested source.
func (r request) sourceOf(c webcert.Certificate) argonv1.CertificateSource {
	switch origin := cmp.Or(c.Origin, r.origin); {
	case strings.HasPrefix(origin, clusterCAOrigin):
		return fromClusterCA
	case strings.HasPrefix(origin, uploadOrigin):
		return fromUpload
	}
	return fromACME
}
