package routes

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/webcert"
)

// DomainKind returns the rules of domains.
func DomainKind() standard.Kind {
	return standard.Rules[*catalogv1.Domain, *argonv1.Domain]{
		CheckName: checkDomainName, Validate: validateDomain, Plan: planDomain, Delete: deleteDomain, Admit: checkWithdrawals,
		Show: showDomain, Reveal: revealDomain,
	}
}

func checkDomainName(name string) error {
	if !record.IsDNSName(name) {
		return resource.Invalidf("invalid domain %.80q (want a lowercase DNS name outside argon.internal, such as example.com)", name)
	}
	return nil
}

func validateDomain(d *catalogv1.Domain) error {
	s := d.GetSpec()
	switch {
	case s.GetKeyPem() != "" && s.GetCertificatePem() == "":
		return errors.New("a key needs a certificate")
	case s.GetDnsProvider() == "" && (s.GetDnsCredentials() != "" || len(s.GetDnsResolvers()) > 0):
		return errors.New("DNS credentials and resolvers need a DNS provider")
	}
	for _, text := range s.GetDnsResolvers() {
		_, addressErr := netip.ParseAddr(text)
		if _, err := netip.ParseAddrPort(text); err != nil && addressErr != nil {
			return fmt.Errorf("invalid DNS resolver %q (want IP or IP:PORT)", text)
		}
	}
	return nil
}

// planDomain checks the secret fields, and moves them out of the record.
func planDomain(ctx context.Context, w standard.Write, old, d *catalogv1.Domain) error {
	s, is := d.GetSpec(), resource.Object{Kind: catalog.KindDomain, Name: d.GetMeta().GetName()}
	keySecret, dnsSecret := record.DomainSecrets(d)
	newCertificate := s.GetCertificatePem() != old.GetSpec().GetCertificatePem() || s.KeyPem != nil || w.Masks("spec.key_pem")
	key, keyErr := secrets.TakeField(ctx, w, keySecret, "spec.key_pem", &s.KeyPem, s.GetCertificatePem() != "")
	credentials, dnsErr := secrets.TakeField(ctx, w, dnsSecret, "spec.dns_credentials", &s.DnsCredentials, s.GetDnsProvider() != "")
	if err := errors.Join(keyErr, dnsErr); err != nil {
		return err
	}
	if s.GetCertificatePem() != "" && newCertificate && !w.Restoring { // An expired certificate must not block other changes.
		if _, err := webcert.Parse([]byte(s.GetCertificatePem()), []byte(key), w.Env.Now()); err != nil {
			return resource.Invalidf("%s: invalid certificate or key: %w", is, err)
		}
	}
	if s.GetDnsProvider() != "" {
		if _, err := webcert.NewDNSProvider(s.GetDnsProvider(), credentials); err != nil {
			return resource.Invalidf("%s: %w", is, err)
		}
	}
	if problem := domainProblem(w.State, s); problem != "" {
		w.Warnf("%s: %s", is, problem)
	}
	return nil
}

func domainProblem(st *catalog.State, s *argonv1.DomainSpec) string {
	if s.GetDnsProvider() != "" && st.Cluster.GetSettings().GetAcmeDirectory() == "" {
		return "the DNS provider has no effect until the cluster has an ACME directory"
	}
	return ""
}

func deleteDomain(_ context.Context, w standard.Write, d *catalogv1.Domain) error {
	key, credentials := record.DomainSecrets(d)
	secrets.DeleteInternal(w.State, w.Txn, key)
	secrets.DeleteInternal(w.State, w.Txn, credentials)
	return nil
}

// checkWithdrawals refuses a change after which a route would lack its grant. A new domain can cause that too, by taking
// hosts out of a shorter one.
func checkWithdrawals(st *catalog.State, txn *catalog.Txn) error {
	txn.Serialize(st.Revision)
	next, _ := txn.Preview(st)
	for r := range next.Routes.Values() {
		if project, host := r.GetMeta().GetProject(), r.GetSpec().GetHost(); st.MayRoute(project, host) && !next.MayRoute(project, host) {
			return resource.Errorf(resource.ReasonInUse, "project %s keeps its grant for %s until route %s is removed",
				record.ProjectName(project), host, record.QualifiedName(r))
		}
	}
	return nil
}

// showDomain reveals nothing about other projects or the domain's settings to a tenant.
func showDomain(st *catalog.State, caller authz.Rights, d *catalogv1.Domain, out *argonv1.Domain) bool {
	tenant := caller.Cluster == authz.None
	if tenant && !slices.Contains(d.GetSpec().GetProjects(), record.ProjectName(st.Project())) {
		return false
	}
	out.Status = &argonv1.DomainStatus{}
	for r := range st.Routes.Values() {
		if st.DomainOf(r.GetSpec().GetHost()).GetMeta().GetId() == d.GetMeta().GetId() && (!tenant || st.Owns(r)) {
			out.Status.Routes = append(out.Status.Routes, record.QualifiedName(r))
		}
	}
	slices.Sort(out.Status.Routes)
	schema.SetConditions(out, domainProblem(st, d.GetSpec()), "")
	if tenant {
		out.Spec, out.Meta.LastChange = &argonv1.DomainSpec{Projects: []string{record.ProjectName(st.Project())}}, nil
	}
	return true
}

func revealDomain(ctx context.Context, env *resource.Env, st *catalog.State, d *catalogv1.Domain, out *argonv1.Domain) {
	keySecret, dnsSecret := record.DomainSecrets(d)
	key, _ := secrets.OpenInternal(ctx, env.Secrets, st, keySecret)
	credentials, _ := secrets.OpenInternal(ctx, env.Secrets, st, dnsSecret)
	out.Spec.KeyPem, out.Spec.DnsCredentials = new(string(key)), new(string(credentials))
}
