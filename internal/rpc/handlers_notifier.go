package rpc

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/notifiers"
)

// notifierHandler implements argonv1connect.NotifierServiceHandler.
type notifierHandler struct{ api *API }

func (a *API) notifiers() (notifiers.Service, error) {
	env, err := a.env()
	return notifiers.Service{Env: env}, err
}

func (h notifierHandler) CreateNotifier(ctx context.Context, req *argonv1.CreateNotifierRequest) (*argonv1.CreateNotifierResponse, error) {
	return unary(ctx, req, h.api.notifiers, notifiers.Service.CreateNotifier)
}

func (h notifierHandler) ListNotifiers(ctx context.Context, req *argonv1.ListNotifiersRequest) (*argonv1.ListNotifiersResponse, error) {
	return unary(ctx, req, h.api.notifiers, notifiers.Service.ListNotifiers)
}

func (h notifierHandler) GetNotifier(ctx context.Context, req *argonv1.GetNotifierRequest) (*argonv1.GetNotifierResponse, error) {
	return unary(ctx, req, h.api.notifiers, notifiers.Service.GetNotifier)
}

func (h notifierHandler) SetNotifier(ctx context.Context, req *argonv1.SetNotifierRequest) (*argonv1.SetNotifierResponse, error) {
	return unary(ctx, req, h.api.notifiers, notifiers.Service.SetNotifier)
}

func (h notifierHandler) RemoveNotifier(ctx context.Context, req *argonv1.RemoveNotifierRequest) (*argonv1.RemoveNotifierResponse, error) {
	return unary(ctx, req, h.api.notifiers, notifiers.Service.RemoveNotifier)
}

func (h notifierHandler) TestNotifier(ctx context.Context, req *argonv1.TestNotifierRequest) (*argonv1.TestNotifierResponse, error) {
	return unary(ctx, req, h.api.notifiers, notifiers.Service.TestNotifier)
}
