package certificates

import (
	"context"
	"crypto/tls"
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/webcert"
)

// obtain returns a certificate from the request's source.
func (l Leader) obtain(ctx context.Context, r request) (*tls.Certificate, error) {
	switch st := l.View.State(); r.source {
	case fromACME:
		return l.order(ctx, r, st)
	case fromUpload:
		return l.uploaded(ctx, st, st.Domains.Get(r.domainID), r.host)
	default:
		ca, err := pki.FindCA(st.Cluster.GetCaCertificatePem(), func(name string) ([]byte, error) { return l.Store.GetSecret(ctx, name) })
		if err != nil {
			return nil, fmt.Errorf("load cluster CA: %w", err)
		}
		return ca.IssueWeb([]string{r.host}, l.Now())
	}
}

func (l Leader) uploaded(ctx context.Context, st *catalog.State, d *catalogv1.Domain, host string) (*tls.Certificate, error) {
	keySecret, _ := record.DomainSecrets(d)
	key, err := secrets.OpenInternal(ctx, l.Keys, st, keySecret)
	if err != nil {
		return nil, err
	}
	c, err := webcert.Parse([]byte(d.GetSpec().GetCertificatePem()), key, l.Now())
	if err != nil {
		return nil, fmt.Errorf("domain %s: %w", d.GetMeta().GetName(), err)
	}
	if c.Leaf.VerifyHostname(host) != nil { // The error would show the certificate's other names to a tenant.
		return nil, fmt.Errorf("the certificate of domain %s is not valid for %s", d.GetMeta().GetName(), host)
	}
	return c, nil
}
