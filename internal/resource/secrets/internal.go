package secrets

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file stores the keys and passwords that Argon itself uses, such as the console's TLS key.
// They are ordinary secrets in a project that no caller can select, so key rotation covers them.

// PutInternal adds the creation or replacement of an internal secret to a transaction.
func PutInternal(
	ctx context.Context, keys *secret.Keys, st *catalog.State, txn *catalog.Txn, name string, value []byte, now time.Time,
) error {
	return resource.PutOwnSecret(ctx, keys, st, txn, resource.OwnSecret(st.In(record.InternalProject), name), value, now)
}

// StoreField lets a kind's plan keep a secret field of a spec in an internal secret. An empty value deletes the secret.
func StoreField(ctx context.Context, w standard.Write, name, value string) error {
	if stored, err := OpenInternal(ctx, w.Env.Secrets, w.State, name); err == nil && string(stored) == value {
		return nil
	}
	w.MarkChanged()
	if value == "" {
		DeleteInternal(w.State, w.Txn, name)
		return nil
	}
	return PutInternal(ctx, w.Env.Secrets, w.State, w.Txn, name, []byte(value), w.Env.Now())
}

// TakeField is like StoreField for the optional field at a path, which it clears. It returns the value that is now stored.
// An absent field keeps the stored value, unless the mask names the field or the value is no longer needed.
func TakeField(ctx context.Context, w standard.Write, name, path string, field **string, needed bool) (string, error) {
	given := *field
	if *field = nil; given == nil && needed && !w.Masks(path) {
		stored, err := OpenInternal(ctx, w.Env.Secrets, w.State, name)
		return string(stored), err
	}
	value := *cmp.Or(given, new(""))
	return value, StoreField(ctx, w, name, value)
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
