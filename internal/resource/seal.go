package resource

import (
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

// This file encrypts the values of secrets.

// Seal adds a new version with the given value to s. txn then conflicts with a rotation of the encryption key.
func Seal(
	ctx context.Context, keys *secret.Keys, st *catalog.State, txn *catalog.Txn, s *catalogv1.Secret, value []byte, now time.Time,
) error {
	txn.SealedBy(ctx, st.Cluster.GetSecretKeyId())
	err := keys.Add(ctx, st.Cluster.GetSecretKeyId(), s, value, now)
	if errors.Is(err, secret.ErrNoKey) {
		const advice = "try again, unless the servers that had the key are permanently lost"
		return Errorf(ReasonUnavailable, "encrypt %s: %w; %s", Object{catalog.KindSecret, s.GetMeta().GetName()}, err, advice).
			Suggest(Remedy(ActionReadHelp, catalog.KindSecret, ""))
	}
	return err
}

// OwnSecret returns a copy of a secret in the selected project, or a new record, for PutOwnSecret.
func OwnSecret(st *catalog.State, name string) *catalogv1.Secret {
	return cmp.Or(proto.CloneOf(catalog.Named(&st.Secrets, name)), &catalogv1.Secret{Meta: st.NewMeta(name)})
}

// PutOwnSecret writes a secret that only Argon uses, and that therefore keeps no earlier versions.
func PutOwnSecret(
	ctx context.Context, keys *secret.Keys, st *catalog.State, txn *catalog.Txn, s *catalogv1.Secret, value []byte, now time.Time,
) error {
	if err := Seal(ctx, keys, st, txn, s, value, now); err != nil {
		return err
	}
	s.Values = s.Values[len(s.Values)-1:]
	if s.GetMeta().GetRevision() == 0 {
		txn.Create(s)
	} else {
		txn.Put(s)
	}
	return nil
}

// CheckEncryptionSupported returns an error if some server may ignore a request for encryption.
func CheckEncryptionSupported(st *catalog.State) error {
	if st.Cluster.GetSchemaVersion() < catalog.EncryptionSchema {
		return Errorf(ReasonUnsuitable, "encryption requires that all servers are upgraded, and that the upgrade is finished").
			Suggest(Remedy(ActionReadHelp, "upgrade", ""))
	}
	return nil
}
