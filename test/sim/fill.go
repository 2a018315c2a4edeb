package sim

import (
	"context"
	"fmt"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

const (
	// batch is how many records are written at once. etcd would take four times as many, but a slow
	// machine then needs seconds for each batch, and the catalog's patience ends.
	batch = 100
	// writers is how many write at once: more would but wait for each other.
	writers = 2
)

// fill writes made-up records into a catalog, as quickly as it takes them.
func fill(ctx context.Context, store *catalog.Store, st *catalog.State) error {
	var networks, rest []proto.Message
	for r := range st.Networks.Values() { // machines need them
		networks = append(networks, r)
	}
	for r := range st.Servers.Values() {
		rest = append(rest, r)
	}
	for r := range st.Volumes.Values() {
		rest = append(rest, r)
	}
	for r := range st.Machines.Values() {
		rest = append(rest, r)
	}
	for _, records := range [][]proto.Message{networks, rest} {
		if err := create(ctx, store, records); err != nil {
			return err
		}
	}
	return nil
}

func create(ctx context.Context, store *catalog.Store, records []proto.Message) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(writers)
	for len(records) > 0 {
		some := records[:min(batch, len(records))]
		records = records[len(some):]
		g.Go(func() error {
			txn := store.Txn()
			for _, r := range some {
				txn.Create(r)
			}
			if err := txn.Commit(ctx); err != nil {
				return fmt.Errorf("write made-up records: %w", err)
			}
			return nil
		})
	}
	return g.Wait()
}

// serving is what the holder of a volume says of it.
func serving(volumeID string) *argonv1.VolumeStatus {
	return &argonv1.VolumeStatus{VolumeId: volumeID, Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING}
}
