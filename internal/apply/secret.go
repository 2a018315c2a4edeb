package apply

import (
	"context"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

// This file makes the secret fields of existing resources comparable with documents. Plans never print their values.

// readSecrets decrypts the secret fields of the existing resources that the documents define. In those documents, it
// replaces the names of secrets with their values.
func (p *State) readSecrets(ctx context.Context, c Service, desired []*Document) error {
	st := c.Env.CachedState(ctx)
	for _, d := range desired {
		have, ok := p.resources[d.Object]
		if !ok || d.directives.External {
			continue
		}
		c.Resources.Reveal(ctx, st, have)
		want, project := d.Request, have.GetMeta().GetProject()
		for _, f := range schema.Fields(want, schema.NamesSecret) {
			if !f.IsSet(want) || f.SecretTarget().IsSet(want) { // The write path refuses both together.
				continue
			}
			value, err := c.plannedSecret(ctx, st, desired, project, f.Text(want))
			if err != nil {
				return fmt.Errorf("read %s: %w", d, err)
			}
			delete(d.siblingsOf(f), f.TextName())
			if value != nil { // ignoredFields warns of a name that remains.
				f.Clear(want)
				f.SecretTarget().SetText(want, string(value))
				d.siblingsOf(f)[f.SecretTarget().TextName()] = string(value)
			}
		}
	}
	return nil
}

// plannedSecret returns the value that a secret has once the documents are applied, or nil if there is no such secret.
func (c Service) plannedSecret(
	ctx context.Context, st *catalog.State, desired []*Document, project, name string,
) ([]byte, error) {
	for _, d := range desired {
		if value := d.secretValue(); value != nil && d.Name == name && st.Project() == project {
			return value, nil
		}
	}
	if s := catalog.NamedIn(&st.Secrets, project, name); s != nil {
		return c.Env.Secrets.Open(ctx, s, secret.Latest(s))
	}
	return nil, nil
}

// secretValue returns nil unless the document defines a secret with a value.
func (d *Document) secretValue() []byte {
	s, _ := d.Request.(*argonv1.Secret)
	return s.GetSpec().GetValue()
}
