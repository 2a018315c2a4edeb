// Package notifiers implements the operations on notifiers. Package sender delivers their messages.
package notifiers

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/notifiers/sender"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

const defaultDelay = 30 * time.Second

// Service implements the operations of the NotifierService.
type Service struct{ Env *resource.Env }

// CreateNotifier adds a notifier. It does not contact the destination.
func (s Service) CreateNotifier(ctx context.Context, req *argonv1.CreateNotifierRequest) (*argonv1.CreateNotifierResponse, error) {
	if err := resource.CheckName(catalog.KindNotifier, req.GetName()); err != nil {
		return nil, err
	}
	var n *argonv1.Notifier
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if _, exists := resource.ByName(&st.Notifiers, req.GetName()); exists {
			return resource.AlreadyExists(catalog.KindNotifier, req.GetName())
		}
		n = &argonv1.Notifier{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: req.GetName()}, Spec: proto.CloneOf(req.GetSpec())}
		if err := s.prepare(ctx, st, txn, n, req.Secret); err != nil {
			return err
		}
		txn.Create(n)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateNotifierResponse{Notifier: redacted(n)}, nil
}

// prepare validates a new or changed notifier, fills in its defaults, and adds the changes of its
// secrets to the transaction. A nil newSecret keeps the secret, and an empty one removes it.
func (s Service) prepare(ctx context.Context, st *catalog.State, txn *catalog.Txn, n *argonv1.Notifier, newSecret *string) error {
	err := checkSpec(n.GetSpec(), hasSecret(st, n))
	if newSecret != nil {
		err = cmp.Or(checkSecret(*newSecret), checkSpec(n.GetSpec(), *newSecret != ""))
	}
	if err != nil {
		return resource.Invalidf("notifier %s: %w", n.GetMeta().GetName(), err)
	}
	n.Spec.Delay = cmp.Or(n.GetSpec().GetDelay(), durationpb.New(defaultDelay))
	if err := s.sealURL(ctx, st, txn, n); err != nil {
		return err
	}
	switch {
	case newSecret == nil:
		return nil
	case *newSecret == "":
		secrets.DeleteInternal(st, txn, sender.SecretName(n))
		return nil
	}
	return secrets.PutInternal(ctx, s.Env.Secrets, st, txn, sender.SecretName(n), []byte(*newSecret), s.Env.Now())
}

// sealURL moves a notifier's webhook URL from its record to an internal secret.
func (s Service) sealURL(ctx context.Context, st *catalog.State, txn *catalog.Txn, n *argonv1.Notifier) error {
	full := n.GetSpec().GetWebhookUrl()
	if full == "" {
		secrets.DeleteInternal(st, txn, sender.URLSecretName(n))
		return nil
	}
	n.Spec = redacted(n).GetSpec()
	return secrets.PutInternal(ctx, s.Env.Secrets, st, txn, sender.URLSecretName(n), []byte(full), s.Env.Now())
}

// ListNotifiers returns notifiers in name order.
func (s Service) ListNotifiers(ctx context.Context, req *argonv1.ListNotifiersRequest) (*argonv1.ListNotifiersResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.Notifiers, req.GetNamePrefix()), func(*argonv1.Notifier) bool { return true })
	if err != nil {
		return nil, err
	}
	for i, n := range list {
		list[i] = redacted(n)
	}
	return &argonv1.ListNotifiersResponse{Notifiers: list, NextPageToken: next}, nil
}

// GetNotifier returns a notifier with its open incidents.
func (s Service) GetNotifier(ctx context.Context, req *argonv1.GetNotifierRequest) (*argonv1.GetNotifierResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	n, err := find(st, resource.AnyRevision(req.GetName()))
	if err != nil {
		return nil, err
	}
	return &argonv1.GetNotifierResponse{Notifier: redacted(n)}, nil
}

// SetNotifier changes a notifier. Its open incidents are not reported again.
func (s Service) SetNotifier(ctx context.Context, req *argonv1.SetNotifierRequest) (*argonv1.SetNotifierResponse, error) {
	var n *argonv1.Notifier
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, err := find(st, req)
		if err != nil {
			return err
		}
		if n, err = updated(old, req); err != nil {
			return err
		}
		if n.GetSpec().GetWebhookUrl() == redacted(old).GetSpec().GetWebhookUrl() { // The URL is unchanged.
			stored, err := sender.OpenSpec(ctx, s.Env, st, old)
			if err != nil {
				return err
			}
			n.Spec.WebhookUrl = stored.GetWebhookUrl()
		}
		if req.Secret == nil && hasSecret(st, old) && sender.Endpoint(n.GetSpec()) != sender.Endpoint(old.GetSpec()) {
			return resource.Invalidf("notifier %s: the stored secret is for %s: replace or remove the secret when you change the destination", req.GetName(), sender.Endpoint(old.GetSpec()))
		}
		if err := s.prepare(ctx, st, txn, n, req.Secret); err != nil {
			return err
		}
		s.Env.SetChangedBy(ctx, st, n.GetMeta())
		txn.Put(n)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetNotifierResponse{Notifier: redacted(n)}, nil
}

// updated returns a copy of a notifier with the requested changes to its spec.
func updated(old *argonv1.Notifier, req *argonv1.SetNotifierRequest) (*argonv1.Notifier, error) {
	n, paths := proto.CloneOf(old), req.GetUpdateMask().GetPaths()
	if req.GetUpdateMask() == nil {
		paths = schema.PopulatedPaths(req.GetSpec().ProtoReflect(), "")
	}
	for _, path := range paths {
		if err := schema.SetField(n.GetSpec().ProtoReflect(), req.GetSpec().ProtoReflect(), path); err != nil {
			return nil, resource.Invalidf("update notifier %s: %w", req.GetName(), err)
		}
	}
	return n, nil
}

// RemoveNotifier deletes a notifier and its secrets.
func (s Service) RemoveNotifier(ctx context.Context, req *argonv1.RemoveNotifierRequest) (*argonv1.RemoveNotifierResponse, error) {
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		n, err := find(st, req)
		if err != nil {
			return err
		}
		secrets.DeleteInternal(st, txn, sender.SecretName(n))
		secrets.DeleteInternal(st, txn, sender.URLSecretName(n))
		txn.Delete(n)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveNotifierResponse{}, nil
}

// TestNotifier sends a test message from this server.
func (s Service) TestNotifier(ctx context.Context, req *argonv1.TestNotifierRequest) (*argonv1.TestNotifierResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	n, err := find(st, resource.AnyRevision(req.GetName()))
	if err != nil {
		return nil, err
	}
	if err := sender.Send(ctx, s.Env, st, n, nil, nil); err != nil {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "test notifier %s: %w", req.GetName(), err)
	}
	return &argonv1.TestNotifierResponse{}, nil
}

func find(st *catalog.State, req resource.RecordRequest) (*argonv1.Notifier, error) {
	n, ok := resource.ByName(&st.Notifiers, req.GetName())
	if !ok {
		return nil, resource.NotFound(catalog.KindNotifier, req.GetName())
	}
	return n, resource.CheckRevision(catalog.KindNotifier, n.GetMeta(), req)
}

func hasSecret(st *catalog.State, n *argonv1.Notifier) bool {
	return catalog.NamedIn(&st.Secrets, record.InternalProject, sender.SecretName(n)) != nil
}

// redacted returns a copy of a notifier for a response. The URL of a webhook is often its only
// credential.
func redacted(n *argonv1.Notifier) *argonv1.Notifier {
	n = proto.CloneOf(n)
	if n.GetSpec().GetWebhookUrl() != "" {
		n.Spec.WebhookUrl = sender.Endpoint(n.GetSpec()) + sender.RedactedPath
	}
	return n
}
