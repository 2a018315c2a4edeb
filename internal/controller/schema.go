package controller

import (
	"context"
	"log/slog"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

// MigrateCatalog rewrites the records of an upgraded cluster, until ctx is canceled. It runs on the leader.
func MigrateCatalog(ctx context.Context, store *catalog.Store, view *catalog.View, log *slog.Logger) error {
	for ctx.Err() == nil {
		changed := view.ChangedAmong(catalog.KindCluster)
		var retry <-chan time.Time
		if err := store.Migrate(ctx, view.State()); err != nil {
			log.Warn("failed to migrate the catalog; retrying", "err", err)
			retry = time.After(time.Second)
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
		}
	}
	return nil
}
