package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

const (
	// generationGap is more generations than a volume uses between a backup and its restore.
	generationGap = 1 << 32
	// maxGeneration keeps a forged generation from overflowing.
	maxGeneration = 1 << 63
	// volumesPerTxn is the number of volume records that a recovery writes in one transaction.
	volumesPerTxn = 100
)

// restoredGeneration returns a generation above every generation that a volume has used since its record was
// saved. The time in microseconds covers earlier restores of the same backup (docs/decisions/0072).
func restoredGeneration(saved uint64, now time.Time) uint64 {
	if saved >= maxGeneration {
		return saved
	}
	return max(saved+generationGap, uint64(max(now.UnixMicro(), 0)))
}

// advanceGenerations raises the generation of every volume in the restored catalog. Replicas may have
// newer stamps than the backup, even in the same epoch. A write with an older generation would not
// change such a stamp, so the region's old checksum would still count.
func (r *Recovery) advanceGenerations(ctx context.Context, store *catalog.Store) error {
	now := r.opts.Now()
	for batch := range slices.Chunk(byName(&r.State.Volumes), volumesPerTxn) {
		txn := store.Txn()
		for _, saved := range batch {
			v, err := store.Volumes.Get(ctx, saved.GetMeta().GetId())
			if err != nil {
				return fmt.Errorf("advance the generation of volume %s: %w", saved.GetMeta().GetName(), err)
			}
			v.Generation = restoredGeneration(v.GetGeneration(), now)
			txn.Put(v)
		}
		if err := txn.Commit(ctx); err != nil {
			return fmt.Errorf("advance the generations of volumes: %w", err)
		}
	}
	return nil
}
