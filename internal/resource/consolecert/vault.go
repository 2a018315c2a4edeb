package consolecert

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// The names of the internal secrets.
const (
	certificateSecret = "console-certificate"
	accountSecret     = "acme-account-key"
)

// Vault keeps the console's certificate and the ACME account key in the catalog, encrypted. All
// fields are required.
type Vault struct {
	Store *catalog.Store
	View  *catalog.View
	Keys  *secret.Keys
	Now   func() time.Time
}

// storedCertificate is the value of certificateSecret. The chain and the PKCS #8 key are in DER form.
type storedCertificate struct {
	Chain     [][]byte `json:"chain"`
	Key       []byte   `json:"key"`
	Directory string   `json:"directory,omitempty"`
}

// Load returns the stored certificate, or the zero value if there is none.
func (v Vault) Load(ctx context.Context, st *catalog.State) (Certificate, error) {
	value, err := secrets.OpenInternal(ctx, v.Keys, st, certificateSecret)
	if err != nil || value == nil {
		return Certificate{}, err
	}
	var stored storedCertificate
	if err := json.Unmarshal(value, &stored); err != nil {
		return Certificate{}, fmt.Errorf("decode console certificate: %w", err)
	}
	key, err := x509.ParsePKCS8PrivateKey(stored.Key)
	if err != nil {
		return Certificate{}, fmt.Errorf("parse console key: %w", err)
	}
	return NewCertificate(stored.Chain, key, stored.Directory)
}

func NewCertificate(chain [][]byte, key crypto.PrivateKey, directory string) (Certificate, error) {
	if len(chain) == 0 {
		return Certificate{}, errors.New("console certificate chain is empty")
	}
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		return Certificate{}, fmt.Errorf("parse console certificate: %w", err)
	}
	return Certificate{TLS: &tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}, Directory: directory}, nil
}

// Put adds the replacement of the stored certificate to a transaction. The zero value deletes it.
func (v Vault) Put(ctx context.Context, st *catalog.State, txn *catalog.Txn, c Certificate) error {
	if c.TLS == nil {
		secrets.DeleteInternal(st, txn, certificateSecret)
		return nil
	}
	key, err := x509.MarshalPKCS8PrivateKey(c.TLS.PrivateKey)
	if err != nil {
		return fmt.Errorf("encode console key: %w", err)
	}
	value, err := json.Marshal(storedCertificate{Chain: c.TLS.Certificate, Key: key, Directory: c.Directory})
	if err != nil {
		return fmt.Errorf("encode console certificate: %w", err)
	}
	return secrets.PutInternal(ctx, v.Keys, st, txn, certificateSecret, value, v.Now())
}

// Describe writes a certificate's public details and the last ACME failure to the cluster record.
func (v Vault) Describe(ctx context.Context, c Certificate, problem string) (*argonv1.Cluster, error) {
	return v.Store.ChangeCluster(ctx, func(cluster *argonv1.Cluster) { cluster.Console = c.Status(cluster.GetConsole(), problem) })
}

// Update commits a transaction, retrying on conflicts, and waits until the view includes it.
func (v Vault) Update(ctx context.Context, plan func(*catalog.State, *catalog.Txn) error) error {
	ctx, cancel := v.Store.WithTimeout(ctx)
	defer cancel()
	for {
		txn := v.Store.Txn()
		if err := plan(v.View.State(), txn); err != nil || txn.Empty() {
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

// AccountKey returns the ACME account key, or nil if there is none yet.
func (v Vault) AccountKey(ctx context.Context, st *catalog.State) (*ecdsa.PrivateKey, error) {
	der, err := secrets.OpenInternal(ctx, v.Keys, st, accountSecret)
	if err != nil || der == nil {
		return nil, err
	}
	return x509.ParseECPrivateKey(der)
}

// EnsureAccountKey returns the ACME account key, and creates it if necessary.
func (v Vault) EnsureAccountKey(ctx context.Context) (key *ecdsa.PrivateKey, err error) {
	err = v.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		if key, err = v.AccountKey(ctx, st); err != nil || key != nil {
			return err
		}
		if key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
			return err
		}
		der, err := x509.MarshalECPrivateKey(key)
		if err != nil {
			return err
		}
		return secrets.PutInternal(ctx, v.Keys, st, txn, accountSecret, der, v.Now())
	})
	return key, err
}

// Discard deletes the certificate that st holds, unless it has been replaced since.
func (v Vault) Discard(ctx context.Context, st *catalog.State) error {
	seen := catalog.NamedIn(&st.Secrets, record.InternalProject, certificateSecret)
	return v.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if proto.Equal(seen, st.Secrets.Get(seen.GetMeta().GetId())) {
			txn.Delete(seen)
		}
		return nil
	})
}
