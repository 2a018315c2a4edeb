package apply

import (
	"context"
	"fmt"
	"maps"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

// readSecrets adds the project's secrets without their values. It omits the passwords of registries
// and the keys of Ceph stores.
func (p *State) readSecrets(ctx context.Context, c Service) error {
	st, err := c.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	for s := range st.Secrets.InProject() {
		if meta := s.GetMeta(); s.GetRegistry() == nil && cephrecord.StoreWithKey(st, meta.GetName()) == nil {
			p.secretVersions[meta.GetName()] = secret.Latest(s)
			p.add(catalog.KindSecret, meta, &argonv1.SetSecretRequest{Name: meta.GetName(), Labels: maps.Clone(meta.GetLabels())})
		}
	}
	return nil
}

// readSecretValues decrypts the existing secrets that the documents define, so that a plan can
// compare them. Plans never print the values.
func (p *State) readSecretValues(ctx context.Context, c Service, desired []*Document) error {
	st, err := c.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	for _, d := range desired {
		have, ok := p.resources[d.Object].(*argonv1.SetSecretRequest)
		if !ok || d.directives.External {
			continue
		}
		s := st.Secrets.Get(p.meta[d.Object].GetId())
		// A document with a value can replace a secret that is unreadable.
		if have.Value, err = c.Env.Secrets.Open(ctx, s, secret.Latest(s)); err != nil && d.present["value"] == nil {
			return fmt.Errorf("read %s: %w", d, err)
		}
	}
	return nil
}

func writeSecret(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) error {
	as := s.desired.(*argonv1.SetSecretRequest)
	res, err := mutate(ctx, c, c.Secrets.SetSecret, &argonv1.SetSecretRequest{
		Name: s.Name, Value: as.GetValue(), AllowEmpty: true, Labels: as.GetLabels(), RemoveLabels: s.removeLabels, Revision: s.revision,
	})
	report.UpdatedApps = res.GetUpdatedApps()
	return err
}

func removeSecret(ctx context.Context, c Service, r *argonv1.PruneRequest) error {
	_, err := mutate(ctx, c, c.Secrets.RemoveSecret, &argonv1.RemoveSecretRequest{Name: r.GetName(), Revision: r.GetRevision()})
	return err
}
