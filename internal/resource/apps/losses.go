package apps

import (
	"context"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// appLosses lists the data that is lost when an app is removed. Its volumes are kept.
func appLosses(ctx context.Context, env *resource.Env, st *catalog.State, app *catalogv1.App) (losses []string) {
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		losses = append(losses, volumes.MachineLosses(st, m)...)
	}
	ctx, cancel := env.Store.WithTimeout(ctx)
	defer cancel()
	// If the app etcd does not respond, assume that the app has keys. The failure must not prevent
	// the app's removal.
	if has, err := env.HasKeys(ctx, app.GetMeta().GetId()); has || err != nil {
		losses = append(losses, "the keys and queues of app "+app.GetMeta().GetName())
	}
	return losses
}
