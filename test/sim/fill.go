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
	// batch is the number of records per transaction. etcd would accept four times as many, but a
	// slow host then needs seconds per batch and exceeds the catalog's timeout.
	batch = 100
	// writers is the number of concurrent writers. More would only wait for each other.
	writers = 2
)

// fill writes synthetic records to a catalog as fast as it accepts them.
func fill(ctx context.Context, store *catalog.Store, st *catalog.State) error {
	var networks, rest []proto.Message
	for r := range st.Networks.Values() { // Machines depend on networks.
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
				return fmt.Errorf("write synthetic records: %w", err)
			}
			return nil
		})
	}
	return g.Wait()
}

// serving returns the status that a primary reports for a healthy volume.
func serving(volumeID string) *argonv1.VolumeStatus {
	return &argonv1.VolumeStatus{VolumeId: volumeID, Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING}
}
