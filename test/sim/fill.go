package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

const (
	// batch is the number of records per transaction. etcd would accept four times as many, but on
	// a slow host such a transaction takes seconds and exceeds the catalog's timeout.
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
	for some := range slices.Chunk(records, batch) {
		g.Go(func() error { return createBatch(ctx, store, some) })
	}
	return g.Wait()
}

// createBatch creates records in one transaction. A new cluster can drop a connection while its
// voters change, so the transaction is retried. If a retry finds the records, an earlier attempt
// was committed.
func createBatch(ctx context.Context, store *catalog.Store, records []proto.Message) error {
	const attempts = 5
	for attempt := 1; ; attempt++ {
		txn := store.Txn()
		for _, r := range records {
			txn.CreateUnchecked(r)
		}
		err := txn.Commit(ctx)
		if err == nil || attempt > 1 && errors.Is(err, catalog.ErrExists) {
			return nil
		}
		if attempt == attempts || !catalog.Unavailable(err) && !errors.Is(err, catalog.ErrIndeterminate) {
			return fmt.Errorf("write synthetic records: %w", err)
		}
	}
}

// serving returns the status that a primary reports for a healthy volume.
func serving(volumeID string) *argonv1.PrimaryStatus {
	return &argonv1.PrimaryStatus{VolumeId: volumeID, Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING}
}
