package webcert

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// The names of the internal secrets.
const (
	ConsoleSecret = "console-certificate"
	accountSecret = "acme-account-key"
)

// Vault keeps certificates and the ACME account key in the catalog, encrypted. All
// fields are required.
type Vault struct {
	Store *catalog.Store
	View  *catalog.View
	Keys  *secret.Keys
	Now   func() time.Time
}

// storedCertificate is the value of a certificate's secret.
type storedCertificate struct {
	pki.KeyPair

	Origin string `json:"directory,omitempty"`
}

// Secret returns the record of an internal secret, or nil.
func Secret(st *catalog.State, name string) *catalogv1.Secret {
	return catalog.NamedIn(&st.Secrets, record.InternalProject, name)
}

// Secrets returns the internal secrets whose names have a prefix.
func Secrets(st *catalog.State, prefix string) (list []*catalogv1.Secret) {
	for s := range catalog.NamedFrom(&st.In(record.InternalProject).Secrets, prefix) {
		if !strings.HasPrefix(s.GetMeta().GetName(), prefix) {
			break
		}
		list = append(list, s)
	}
	return list
}

// Load returns the certificate in a secret, or the zero value if s is nil.
func (v Vault) Load(ctx context.Context, s *catalogv1.Secret) (c Certificate, err error) {
	if s == nil {
		return c, nil
	}
	value, err := v.Keys.Open(ctx, s, secret.Latest(s))
	var stored storedCertificate
	if err == nil {
		err = json.Unmarshal(value, &stored)
	}
	if c.Origin = stored.Origin; err == nil {
		c.TLS, err = stored.Parse()
	}
	if err != nil {
		return Certificate{}, fmt.Errorf("load %s: %w", s.GetMeta().GetName(), err)
	}
	return c, nil
}

// Put adds the replacement of the certificate in the named secret to a transaction. The zero value deletes it.
func (v Vault) Put(ctx context.Context, st *catalog.State, txn *catalog.Txn, name string, c Certificate) error {
	if c.TLS == nil {
		secrets.DeleteInternal(st, txn, name)
		return nil
	}
	pair, err := pki.NewKeyPair(c.TLS)
	if err != nil {
		return fmt.Errorf("encode the key of %s: %w", name, err)
	}
	value, err := json.Marshal(storedCertificate{pair, c.Origin})
	if err != nil {
		return fmt.Errorf("encode %s: %w", name, err)
	}
	return secrets.PutInternal(ctx, v.Keys, st, txn, name, value, v.Now())
}

// Describe writes the console certificate's public details and the last ACME failure to the cluster record.
func (v Vault) Describe(ctx context.Context, c Certificate, problem string) (*argonv1.Cluster, error) {
	return v.Store.ChangeCluster(ctx, func(cluster *argonv1.Cluster) { cluster.Console = c.Status(cluster.GetConsole(), problem) })
}

// Update commits a transaction, retrying on conflicts, and waits until the view includes it.
func (v Vault) Update(ctx context.Context, plan func(*catalog.State, *catalog.Txn) error) error {
	ctx, cancel := v.Store.WithTimeout(ctx)
	defer cancel()
	for {
		st := v.View.State()
		txn := v.Store.TxnOn(st)
		if err := plan(st, txn); err != nil || txn.Empty() {
			return err
		}
		conflict := txn.Commit(ctx)
		if conflict != nil && !errors.Is(conflict, catalog.ErrConflict) {
			return conflict
		}
		if err := v.View.Sync(ctx); err != nil || conflict == nil {
			return err
		}
	}
}

// EnsureAccountKey returns the ACME account key, and creates it if necessary. Each cluster CA has its own account, so that a
// rotation locks out a former voter.
func (v Vault) EnsureAccountKey(ctx context.Context) (key *ecdsa.PrivateKey, err error) {
	err = v.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		name := accountSecret + "-" + record.CAID(st.Cluster.GetCaCertificatePem())
		der, err := secrets.OpenInternal(ctx, v.Keys, st, name)
		if err != nil {
			return err
		}
		if der != nil {
			key, err = x509.ParseECPrivateKey(der)
			return err
		}
		if key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
			return err
		}
		if der, err = x509.MarshalECPrivateKey(key); err != nil {
			return err
		}
		for _, old := range Secrets(st, accountSecret) {
			txn.Delete(old)
		}
		return secrets.PutInternal(ctx, v.Keys, st, txn, name, der, v.Now())
	})
	return key, err
}

// Discard deletes a certificate's secret, unless it has been replaced since it was read.
func (v Vault) Discard(ctx context.Context, seen *catalogv1.Secret) error {
	return v.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if proto.Equal(seen, st.Secrets.Get(seen.GetMeta().GetId())) {
			txn.Delete(seen)
		}
		return nil
	})
}
