// Package notifiers holds the rules of notifiers. Package sender delivers their messages.
package notifiers

import (
	"cmp"
	"context"
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/notifiers/sender"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// Kind returns the rules of notifiers. A write does not contact the destination, and does not report open incidents
// again.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.Notifier, *argonv1.Notifier]{
		Plan: plan, Delete: deleteSecrets, Show: show, Reveal: reveal,
	}
}

// plan checks a notifier together with its stored secrets, and moves new secrets out of the record.
func plan(ctx context.Context, w standard.Write, old, n *catalogv1.Notifier) (err error) {
	spec, was := n.GetSpec(), old.GetSpec()
	if spec.GetWebhookUrl() == was.GetWebhookUrl() {
		if spec, err = sender.OpenSpec(ctx, w.Env, w.State, n); err != nil {
			return err
		}
	}
	keepsSecret := spec.Secret == nil && !w.Masks("spec.secret") && hasSecret(w.State, n)
	if keepsSecret && sender.Endpoint(spec) != sender.Endpoint(was) {
		const advice = "replace or remove the secret when you change the destination"
		err = fmt.Errorf("the stored secret is for %s: %s", sender.Endpoint(was), advice)
	}
	if err := cmp.Or(err, checkSpec(spec, keepsSecret || spec.GetSecret() != "")); err != nil {
		return resource.Invalidf("notifier %s: %w", n.GetMeta().GetName(), err)
	}
	if err := secrets.StoreField(ctx, w, sender.URLSecretName(n), spec.GetWebhookUrl()); err != nil {
		return err
	}
	if !keepsSecret {
		err = secrets.StoreField(ctx, w, sender.SecretName(n), spec.GetSecret())
	}
	n.Spec.WebhookUrl, n.Spec.Secret = redactedURL(spec), nil
	return err
}

func deleteSecrets(_ context.Context, w standard.Write, n *catalogv1.Notifier) error {
	secrets.DeleteInternal(w.State, w.Txn, sender.SecretName(n))
	secrets.DeleteInternal(w.State, w.Txn, sender.URLSecretName(n))
	return nil
}

func show(_ *catalog.State, _ authz.Rights, n *catalogv1.Notifier, out *argonv1.Notifier) bool {
	out.Status = &argonv1.NotifierStatus{
		Webhook:       redactedURL(n.GetSpec()),
		OpenIncidents: n.GetOpenIncidents(), LastSent: n.GetLastSent(), Problem: n.GetProblem(),
	}
	schema.SetConditions(out, "", n.GetProblem())
	return true
}

func reveal(ctx context.Context, env *resource.Env, st *catalog.State, n *catalogv1.Notifier, out *argonv1.Notifier) {
	spec, _ := sender.OpenSpec(ctx, env, st, n)
	value, _ := secrets.OpenInternal(ctx, env.Secrets, st, sender.SecretName(n))
	out.Spec.WebhookUrl, out.Spec.Secret = spec.GetWebhookUrl(), new(string(value))
}

// Service implements the operations of NotifierService.
type Service struct{ Env *resource.Env }

// TestNotifier sends a test message from this server.
func (s Service) TestNotifier(ctx context.Context, req *argonv1.TestNotifierRequest) (*argonv1.TestNotifierResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	n := catalog.Named(&st.Notifiers, req.GetName())
	if n == nil {
		return nil, resource.NotFound(catalog.KindNotifier, req.GetName())
	}
	if err := sender.Send(ctx, s.Env, st, n, nil, nil); err != nil {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "test notifier %s: %w", req.GetName(), err)
	}
	return &argonv1.TestNotifierResponse{}, nil
}

func hasSecret(st *catalog.State, n *catalogv1.Notifier) bool {
	return catalog.NamedIn(&st.Secrets, record.InternalProject, sender.SecretName(n)) != nil
}

// redactedURL omits the path of a webhook, which is often its only credential.
func redactedURL(spec *argonv1.NotifierSpec) string {
	if spec.GetWebhookUrl() == "" {
		return ""
	}
	return sender.Endpoint(spec) + sender.RedactedPath
}
