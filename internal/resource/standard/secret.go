package standard

import (
	"context"
	"fmt"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file handles the secret fields of specs.

// copySecrets replaces the names of secrets in a spec with their values.
func (w Write) copySecrets(ctx context.Context, k Kind, r schema.Object) error {
	for _, f := range schema.Fields(r, schema.NamesSecret) {
		name, project := f.Text(r), r.GetMeta().GetProject()
		s := catalog.NamedIn(&w.State.Secrets, project, name)
		switch {
		case name == "":
			continue
		case f.SecretTarget().IsSet(r):
			return invalid(k, r, fmt.Errorf("specify either %s or %s, not both", f.SecretTarget().Path, f.Path))
		case s == nil: // The name is not shown, because it may be a password that was passed by mistake.
			const missing = "%s: project %s has no secret with the given name"
			return resource.Errorf(resource.ReasonNotFound, missing, f.Path, record.ProjectName(project)).
				Suggest(resource.Remedy(resource.ActionList, catalog.KindSecret, ""))
		}
		value, err := w.Env.Secrets.Open(ctx, s, secret.Latest(s))
		if err != nil {
			return err
		}
		f.SecretTarget().SetText(r, string(value))
		f.Clear(r)
		w.Warnf("the %s has its own copy of secret %s: remove the secret, because editors of project %s can read it",
			schema.Noun(k.Name()), name, record.ProjectName(project))
	}
	return nil
}

// Reveal adds the secret fields to a resource that the caller may write. They may be compared, but must never be
// returned. An unreadable secret stays absent, so that an update can replace it.
func (s Service) Reveal(ctx context.Context, st *catalog.State, shown schema.Object) {
	kind, caller := schema.KindOf(shown), resource.RightsOf(ctx, st)
	k, err := s.Kinds.Named(kind)
	if err != nil {
		return
	}
	r := k.byID(st, shown.GetMeta().GetId())
	if r == nil || !caller.Permits(schema.Kind(kind).GetWrite(), r.GetMeta().GetProject()) {
		return
	}
	if caller.Cluster == authz.Admin { // A project's editors may write networks, but not their BGP passwords.
		for _, f := range schema.Fields(shown, schema.IsSecret) {
			f.Inherit(shown, r)
		}
	}
	k.reveal(ctx, s.Env, st, r, shown)
}
