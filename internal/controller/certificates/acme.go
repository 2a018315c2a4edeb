package certificates

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/httplimit"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/webcert"
)

const (
	dnsRecordTTL   = time.Minute
	requestTimeout = 30 * time.Second
)

// errCA marks the failures that count against a CA's rate limits.
var errCA = errors.New("ACME")

// order obtains a certificate for a new key (RFC 8555, section 7.4).
func (l Leader) order(ctx context.Context, r request, st *catalog.State) (*tls.Certificate, error) {
	account, err := l.account(ctx, r)
	if err != nil {
		return nil, fmt.Errorf("create account key: %w", err)
	}
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, MaxResponseHeaderBytes: httplimit.ResponseHeaderBytes}
	defer transport.CloseIdleConnections()
	if r.caPEM != "" {
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		transport.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(r.caPEM))
	}
	client := acmez.Client{Client: &acme.Client{
		Directory: r.directory, HTTPClient: &http.Client{Transport: transport, Timeout: requestTimeout}, UserAgent: "argon",
	}}
	if client.ChallengeSolvers, err = l.solvers(ctx, r, st); err != nil {
		return nil, err
	}
	c, err := obtainFrom(ctx, client, account, r.host)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errCA, err)
	}
	return c, nil
}

// account returns the account before its registration, and publishes its thumbprint.
func (l Leader) account(ctx context.Context, r request) (account acme.Account, err error) {
	if account.TermsOfServiceAgreed = true; r.email != "" {
		account.Contact = []string{"mailto:" + r.email}
	}
	if account.PrivateKey, err = l.EnsureAccountKey(ctx); err != nil {
		return account, err
	}
	thumbprint, err := account.Thumbprint()
	if err != nil || thumbprint == l.View.State().Cluster.GetAcmeThumbprint() {
		return account, err
	}
	if _, err := l.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.AcmeThumbprint = thumbprint }); err != nil {
		return account, err
	}
	return account, l.View.Sync(ctx)
}

func obtainFrom(ctx context.Context, client acmez.Client, wanted acme.Account, host string) (*tls.Certificate, error) {
	account, err := client.NewAccount(ctx, wanted) // The CA returns the account if it exists.
	if err == nil && len(wanted.Contact) > 0 && len(account.Contact) > 0 && account.Contact[0] != wanted.Contact[0] {
		account.Contact = wanted.Contact
		account, err = client.UpdateAccount(ctx, account)
	}
	if err != nil {
		return nil, fmt.Errorf("register account: %w", err)
	}
	key, _, err := pki.NewRequest()
	if err != nil {
		return nil, err
	}
	chains, err := client.ObtainCertificateForSANs(ctx, account, key, []string{host})
	if err != nil {
		return nil, err
	}
	keyPEM, err := pki.EncodeKey(key)
	if err != nil || len(chains) == 0 {
		return nil, errors.Join(errors.New("the CA returned no usable certificate"), err)
	}
	c, err := tls.X509KeyPair(chains[0].ChainPEM, keyPEM)
	return &c, err
}

// solvers returns the ways to prove control of a host, once the servers are ready for them.
func (l Leader) solvers(ctx context.Context, r request, st *catalog.State) (map[string]acmez.Solver, error) {
	if d := st.Domains.Get(r.domainID); d.GetSpec().GetDnsProvider() != "" {
		solver, err := l.dnsSolver(ctx, st, d)
		return map[string]acmez.Solver{acme.ChallengeTypeDNS01: solver}, err
	}
	if strings.HasPrefix(r.host, "*") {
		return nil, errors.New("an ACME certificate for a wildcard needs a domain with a DNS provider")
	}
	solvers := map[string]acmez.Solver{acme.ChallengeTypeHTTP01: httpSolver{}}
	if !r.isConsole() {
		solvers[acme.ChallengeTypeTLSALPN01] = alpnSolver{Leader: l}
	}
	return solvers, l.awaitHTTP(ctx, r)
}

func (l Leader) dnsSolver(ctx context.Context, st *catalog.State, d *catalogv1.Domain) (acmez.Solver, error) {
	_, secret := record.DomainSecrets(d)
	credentials, err := secrets.OpenInternal(ctx, l.Keys, st, secret)
	if err != nil {
		return nil, err
	}
	provider, err := webcert.NewDNSProvider(d.GetSpec().GetDnsProvider(), string(credentials))
	solver := &certmagic.DNS01Solver{DNSManager: certmagic.DNSManager{
		DNSProvider: provider, TTL: dnsRecordTTL, Resolvers: d.GetSpec().GetDnsResolvers(),
	}}
	return discreetSolver{solver, l, d.GetMeta().GetName()}, err
}

// discreetSolver keeps a DNS provider's errors out of the routes, where tenants could read them. Some quote a URL with the
// provider's token.
type discreetSolver struct {
	*certmagic.DNS01Solver

	leader Leader
	domain string
}

func (s discreetSolver) Present(ctx context.Context, c acme.Challenge) error {
	if err := s.DNS01Solver.Present(ctx, c); err != nil {
		s.leader.Log.Warn("failed to add the DNS record of a challenge", "domain", s.domain, "err", string(logfile.Redact([]byte(err.Error()))))
		return fmt.Errorf("the DNS provider of domain %s did not add the record: see the leader's log", s.domain)
	}
	return nil
}
