package keyrotation

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/credential"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file replaces the secret encryption key when a rotation is requested (see
// secret.RotationOf).

// Rotator advances a key rotation. Only the leader runs it.
type Rotator struct {
	Store *catalog.Store
	View  *catalog.View
	Keys  *secret.Keys
	Log   *slog.Logger
}

var retryBackoff = backoff.Exponential{Initial: time.Second, Max: time.Minute}

// Run performs the steps of each requested rotation until ctx is done.
func (m Rotator) Run(ctx context.Context) error {
	for failures := 0; ; {
		changed := m.View.ChangedAmong(catalog.KindCluster, catalog.KindServer, catalog.KindSecret)
		st := m.View.State()
		r := secret.RotationOf(st.Cluster, st.Servers.Values(), st.Secrets.Values())
		if err := m.stepSecretKey(ctx, st, r); err != nil {
			if failures++; failures == 1 {
				m.Log.Warn("secret key rotation failed; retrying", "err", err)
			}
			if err := retryBackoff.Wait(ctx, failures); err != nil {
				return err
			}
			continue
		}
		failures = 0
		select {
		case <-changed: // a completed step changes the catalog, which triggers the next step
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (m Rotator) stepSecretKey(ctx context.Context, st *catalog.State, r secret.Rotation) error {
	switch r.Step {
	case secret.Switch:
		return m.switchSecretKey(ctx, st.Cluster)
	case secret.Reseal:
		var err error
		for _, s := range r.Old {
			err = errors.Join(err, m.reseal(ctx, st.Cluster, s.GetMeta().GetId()))
		}
		return err
	case secret.Retire:
		return m.forgetSecretKey(ctx, st.Cluster.GetFormerSecretKeyId())
	}
	return nil
}

func (m Rotator) switchSecretKey(ctx context.Context, c *argonv1.Cluster) error {
	next := c.GetNextSecretKeyId()
	seed, err := AppCASeed(m.Keys, c)
	if err != nil {
		return err
	}
	ca, err := m.Keys.Seal(ctx, next, appCALabel, seed)
	if err != nil {
		return err
	}
	_, err = m.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { secret.SwitchTo(c, next, ca) })
	return err
}

func (m Rotator) reseal(ctx context.Context, c *argonv1.Cluster, secretID string) error {
	_, err := m.Store.Secrets.Update(ctx, secretID, func(s *catalogv1.Secret) error {
		return m.Keys.Reseal(ctx, c.GetFormerSecretKeyId(), c.GetSecretKeyId(), s)
	})
	if errors.Is(err, catalog.ErrNotFound) { // the secret was deleted
		return nil
	}
	return err
}

// forgetSecretKey retires the former encryption key once no secret is encrypted with it. It reads
// the secrets directly from etcd, because the cached view might not show the last value that was
// encrypted with that key. No further such values can be written, because catalog.Txn.SealedBy
// rejects them.
func (m Rotator) forgetSecretKey(ctx context.Context, former string) error {
	all, err := m.Store.Secrets.List(ctx)
	if err != nil {
		return err
	}
	for _, s := range all {
		for _, v := range s.GetValues() {
			if v.GetKeyId() == former {
				return fmt.Errorf("cannot retire the old encryption key: secret %s is still encrypted with the former key",
					s.GetMeta().GetName())
			}
		}
	}
	_, err = m.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { secret.Finish(c, former) })
	return err
}

// appCALabel is the label that is used to encrypt the seed from which the CA for apps is derived.
// If the label changed, stored seeds could no longer be decrypted.
const appCALabel = "programs' authority"

// AppCASeed returns the seed from which the CA for apps is derived. The seed stays the same when
// the secret encryption key is rotated, because running apps keep trusting that CA.
func AppCASeed(keys *secret.Keys, c *argonv1.Cluster) ([]byte, error) {
	if c.GetAppsCa() != nil {
		return keys.Unseal(c.GetAppsCa(), appCALabel)
	}
	key, err := keys.Local(c.GetSecretKeyId()) // secrets.Manager.Run fetches the key to this server
	if err != nil {
		return nil, err
	}
	return credential.Seed(key)
}
