package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/credential"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

// This file: the leader has another key take the place of that which secrets are sealed with, if
// somebody wants that (secret.RotationOf).

// leadSecretKey does one step after the other.
func (m *memberParts) leadSecretKey(ctx context.Context, log *slog.Logger) error {
	for failures := 0; ; {
		changed := m.view.ChangedAmong(catalog.KindCluster, catalog.KindServer, catalog.KindSecret)
		st := m.view.State()
		r := secret.RotationOf(st.Cluster, st.Servers.Values(), st.Secrets.Values())
		if err := m.stepSecretKey(ctx, st, r); err != nil {
			if failures++; failures == 1 {
				log.Warn("the key of secrets can't be changed; trying again", "err", err)
			}
			if err := keyPauses.Wait(ctx, failures); err != nil {
				return err
			}
			continue
		}
		failures = 0
		select {
		case <-changed: // if only by the step
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (m *memberParts) stepSecretKey(ctx context.Context, st *catalog.State, r secret.Rotation) error {
	switch r.Step {
	case secret.Switch:
		return m.switchSecretKey(ctx, st.Cluster)
	case secret.Reseal:
		var err error
		for _, s := range r.Old {
			err = errors.Join(err, m.reseal(ctx, st.Cluster, s.GetMeta().GetId()))
		}
		return err
	case secret.Forget:
		return m.forgetSecretKey(ctx, st.Cluster.GetFormerSecretKeyId())
	}
	return nil
}

func (m *memberParts) switchSecretKey(ctx context.Context, c *argonv1.Cluster) error {
	next := c.GetNextSecretKeyId()
	seed, err := caSeed(m.secrets, c)
	if err != nil {
		return err
	}
	ca, err := m.secrets.Seal(ctx, next, ofCA, seed)
	if err != nil {
		return err
	}
	_, err = m.store.ChangeCluster(ctx, func(c *argonv1.Cluster) { secret.SwitchTo(c, next, ca) })
	return err
}

func (m *memberParts) reseal(ctx context.Context, c *argonv1.Cluster, secretID string) error {
	_, err := m.store.Secrets.Update(ctx, secretID, func(s *argonv1.Secret) error {
		return m.secrets.Reseal(ctx, c.GetFormerSecretKeyId(), c.GetSecretKeyId(), s)
	})
	if errors.Is(err, catalog.ErrNotFound) { // it was removed
		return nil
	}
	return err
}

// forgetSecretKey looks at the secrets as they are now: none can be sealed with the former key any
// more (catalog.Txn.SealedBy), but the view may not show the last one that was.
func (m *memberParts) forgetSecretKey(ctx context.Context, former string) error {
	all, err := m.store.Secrets.List(ctx)
	if err != nil {
		return err
	}
	for _, s := range all {
		for _, v := range s.GetValues() {
			if v.GetKeyId() == former {
				return fmt.Errorf("secret %s was sealed with the former key just now", s.GetMeta().GetName())
			}
		}
	}
	_, err = m.store.ChangeCluster(ctx, func(c *argonv1.Cluster) { secret.EndWith(c, former) })
	return err
}

// ofCA is what the programs' authority is sealed as.
const ofCA = "programs' authority"

// caSeed is what the programs' authority is computed from. It stays the same when the key of
// secrets does not: programs trust it for as long as they run.
func caSeed(keys *secret.Keys, c *argonv1.Cluster) ([]byte, error) {
	if c.GetAppsCa() != nil {
		return keys.Unseal(c.GetAppsCa(), ofCA)
	}
	key, err := keys.Own(c.GetSecretKeyId()) // keepSecretKey fetches it
	if err != nil {
		return nil, err
	}
	return credential.Seed(key)
}
