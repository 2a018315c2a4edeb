package secrets

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

// This file stores the keys and passwords that Argon itself uses, such as the console's TLS key.
// They are ordinary secrets in a project that no caller can select, so key rotation covers them.

// PutInternal adds the creation or replacement of an internal secret to a transaction.
func PutInternal(
	ctx context.Context, keys *secret.Keys, st *catalog.State, txn *catalog.Txn, name string, value []byte, now time.Time,
) error {
	st = st.In(record.InternalProject)
	old := catalog.Named(&st.Secrets, name)
	next := cmp.Or(proto.CloneOf(old), &argonv1.Secret{Meta: st.NewMeta(name)})
	if err := keys.Add(ctx, st.Cluster.GetSecretKeyId(), next, value, now); err != nil {
		return noSecretKey(name, err)
	}
	next.Values = next.Values[len(next.Values)-1:]
	txn.SealedBy(ctx, st.Cluster.GetSecretKeyId())
	if old == nil {
		txn.Create(next)
	} else {
		txn.Put(next)
	}
	return nil
}

// DeleteInternal adds the deletion of an internal secret to a transaction, if the secret exists.
func DeleteInternal(st *catalog.State, txn *catalog.Txn, name string) {
	if old := catalog.NamedIn(&st.Secrets, record.InternalProject, name); old != nil {
		txn.Delete(old)
	}
}

// OpenInternal decrypts an internal secret. It returns nil if the secret does not exist. The state
// must hold the whole catalog.
func OpenInternal(ctx context.Context, keys *secret.Keys, st *catalog.State, name string) ([]byte, error) {
	if st.ScopeServerID != "" {
		return nil, fmt.Errorf("read secret %s: %w", name, catalog.ErrPart)
	}
	s := catalog.NamedIn(&st.Secrets, record.InternalProject, name)
	if s == nil {
		return nil, nil
	}
	return keys.Open(ctx, s, secret.Latest(s))
}
