package rpc

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/stores"
)

// storeHandler implements argonv1connect.StoreServiceHandler.
type storeHandler struct{ api *API }

func (h storeHandler) CreateStore(ctx context.Context, req *argonv1.CreateStoreRequest) (*argonv1.CreateStoreResponse, error) {
	return unary(ctx, req, h.api.stores, stores.Service.CreateStore)
}

func (h storeHandler) ListStores(ctx context.Context, req *argonv1.ListStoresRequest) (*argonv1.ListStoresResponse, error) {
	return unary(ctx, req, h.api.stores, stores.Service.ListStores)
}

func (h storeHandler) GetStore(ctx context.Context, req *argonv1.GetStoreRequest) (*argonv1.GetStoreResponse, error) {
	return unary(ctx, req, h.api.stores, stores.Service.GetStore)
}

func (h storeHandler) SetStore(ctx context.Context, req *argonv1.SetStoreRequest) (*argonv1.SetStoreResponse, error) {
	return unary(ctx, req, h.api.stores, stores.Service.SetStore)
}

func (h storeHandler) RemoveStore(ctx context.Context, req *argonv1.RemoveStoreRequest) (*argonv1.RemoveStoreResponse, error) {
	return unary(ctx, req, h.api.stores, stores.Service.RemoveStore)
}
