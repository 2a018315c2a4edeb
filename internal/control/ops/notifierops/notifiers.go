// Package notifierops implements the operations on notifiers. Package notify sends the notifications.
package notifierops

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/notify"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/secretops"
)

const defaultDelay = 30 * time.Second

// Notifiers implements the operations of the NotifierService.
type Notifiers struct{ Parts *ops.Parts }

// CreateNotifier adds a notifier. It does not contact the destination.
func (s Notifiers) CreateNotifier(ctx context.Context, req *argonv1.CreateNotifierRequest) (*argonv1.CreateNotifierResponse, error) {
	if err := ops.CheckName(catalog.KindNotifier, req.GetName()); err != nil {
		return nil, err
	}
	var n *argonv1.Notifier
	err := s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if _, exists := ops.ByName(&st.Notifiers, req.GetName()); exists {
			return ops.AlreadyExists(catalog.KindNotifier, req.GetName())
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
func (s Notifiers) prepare(ctx context.Context, st *catalog.State, txn *catalog.Txn, n *argonv1.Notifier, newSecret *string) error {
	err := checkSpec(n.GetSpec(), hasSecret(st, n))
	if newSecret != nil {
		err = cmp.Or(checkSecret(*newSecret), checkSpec(n.GetSpec(), *newSecret != ""))
	}
	if err != nil {
		return ops.Invalidf("notifier %s: %w", n.GetMeta().GetName(), err)
	}
	n.Spec.Delay = cmp.Or(n.GetSpec().GetDelay(), durationpb.New(defaultDelay))
	if err := s.sealURL(ctx, st, txn, n); err != nil {
		return err
	}
	switch {
	case newSecret == nil:
		return nil
	case *newSecret == "":
		secretops.DeleteInternal(st, txn, notify.SecretName(n))
		return nil
	}
	return secretops.PutInternal(ctx, s.Parts.Secrets, st, txn, notify.SecretName(n), []byte(*newSecret), s.Parts.Now())
}

// sealURL moves a notifier's webhook URL from its record to an internal secret.
func (s Notifiers) sealURL(ctx context.Context, st *catalog.State, txn *catalog.Txn, n *argonv1.Notifier) error {
	full := n.GetSpec().GetWebhookUrl()
	if full == "" {
		secretops.DeleteInternal(st, txn, notify.URLSecretName(n))
		return nil
	}
	n.Spec = redacted(n).GetSpec()
	return secretops.PutInternal(ctx, s.Parts.Secrets, st, txn, notify.URLSecretName(n), []byte(full), s.Parts.Now())
}

// ListNotifiers returns notifiers in name order.
func (s Notifiers) ListNotifiers(ctx context.Context, req *argonv1.ListNotifiersRequest) (*argonv1.ListNotifiersResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := ops.Page(req, ops.ByNames(&st.Notifiers, req.GetNamePrefix()), func(*argonv1.Notifier) bool { return true })
	if err != nil {
		return nil, err
	}
	for i, n := range list {
		list[i] = redacted(n)
	}
	return &argonv1.ListNotifiersResponse{Notifiers: list, NextPageToken: next}, nil
}

// GetNotifier returns a notifier with its open incidents.
func (s Notifiers) GetNotifier(ctx context.Context, req *argonv1.GetNotifierRequest) (*argonv1.GetNotifierResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	n, err := find(st, ops.AnyRevision(req.GetName()))
	if err != nil {
		return nil, err
	}
	return &argonv1.GetNotifierResponse{Notifier: redacted(n)}, nil
}

// SetNotifier changes a notifier. Its open incidents are not reported again.
func (s Notifiers) SetNotifier(ctx context.Context, req *argonv1.SetNotifierRequest) (*argonv1.SetNotifierResponse, error) {
	var n *argonv1.Notifier
	err := s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, err := find(st, req)
		if err != nil {
			return err
		}
		if n, err = updated(old, req); err != nil {
			return err
		}
		if n.GetSpec().GetWebhookUrl() == redacted(old).GetSpec().GetWebhookUrl() { // The URL is unchanged.
			stored, err := notify.OpenSpec(ctx, s.Parts, st, old)
			if err != nil {
				return err
			}
			n.Spec.WebhookUrl = stored.GetWebhookUrl()
		}
		if req.Secret == nil && hasSecret(st, old) && notify.Endpoint(n.GetSpec()) != notify.Endpoint(old.GetSpec()) {
			return ops.Invalidf("notifier %s: the stored secret is for %s: replace or remove the secret when you change the destination", req.GetName(), notify.Endpoint(old.GetSpec()))
		}
		if err := s.prepare(ctx, st, txn, n, req.Secret); err != nil {
			return err
		}
		s.Parts.SetChangedBy(ctx, st, n.GetMeta())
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
		paths = ops.PopulatedPaths(req.GetSpec().ProtoReflect(), "")
	}
	for _, path := range paths {
		if err := ops.SetField(n.GetSpec().ProtoReflect(), req.GetSpec().ProtoReflect(), path); err != nil {
			return nil, ops.Invalidf("update notifier %s: %w", req.GetName(), err)
		}
	}
	return n, nil
}

// RemoveNotifier deletes a notifier and its secrets.
func (s Notifiers) RemoveNotifier(ctx context.Context, req *argonv1.RemoveNotifierRequest) (*argonv1.RemoveNotifierResponse, error) {
	err := s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		n, err := find(st, req)
		if err != nil {
			return err
		}
		secretops.DeleteInternal(st, txn, notify.SecretName(n))
		secretops.DeleteInternal(st, txn, notify.URLSecretName(n))
		txn.Delete(n)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveNotifierResponse{}, nil
}

// TestNotifier sends a test message from this server.
func (s Notifiers) TestNotifier(ctx context.Context, req *argonv1.TestNotifierRequest) (*argonv1.TestNotifierResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	n, err := find(st, ops.AnyRevision(req.GetName()))
	if err != nil {
		return nil, err
	}
	if err := notify.SendTest(ctx, s.Parts, st, n); err != nil {
		return nil, ops.Errorf(ops.ReasonUnsuitable, "test notifier %s: %w", req.GetName(), err)
	}
	return &argonv1.TestNotifierResponse{}, nil
}

func find(st *catalog.State, req ops.RecordRequest) (*argonv1.Notifier, error) {
	n, ok := ops.ByName(&st.Notifiers, req.GetName())
	if !ok {
		return nil, ops.NotFound(catalog.KindNotifier, req.GetName())
	}
	return n, ops.CheckRevision(catalog.KindNotifier, n.GetMeta(), req)
}

func hasSecret(st *catalog.State, n *argonv1.Notifier) bool {
	return catalog.NamedIn(&st.Secrets, record.InternalProject, notify.SecretName(n)) != nil
}

// redacted returns a copy of a notifier for a response. The URL of a webhook is often its only
// credential.
func redacted(n *argonv1.Notifier) *argonv1.Notifier {
	n = proto.CloneOf(n)
	if n.GetSpec().GetWebhookUrl() != "" {
		n.Spec.WebhookUrl = notify.Endpoint(n.GetSpec()) + notify.RedactedPath
	}
	return n
}
