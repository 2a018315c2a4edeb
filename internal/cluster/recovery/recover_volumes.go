package recovery

import (
	"context"
	"fmt"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

const (
	// maxGeneration is the generation at which a recovery stops raising a volume's generation, so
	// that a forged value cannot cause an overflow.
	maxGeneration = 1 << 63
	// volumesPerTxn is the number of volume records that a recovery writes in one transaction.
	volumesPerTxn = 100
)

// restoredGeneration returns a generation above every generation that a volume has used since its
// record was saved. The result is at least the current time in microseconds, so it also exceeds the
// generations used after earlier restores of the same backup (docs/decisions/0072).
func restoredGeneration(saved uint64, now time.Time) uint64 {
	if saved >= maxGeneration {
		return saved
	}
	return max(saved+record.RestoreGap, uint64(max(now.UnixMicro(), 0)))
}

// markUnclean clears the flag in a restored volume record that says that all replicas are
// identical, because a replica may have missed writes since the backup. The next attachment then
// picks one replica as the source, and resyncs the others from the saved equal-before generation.
// If the flag stayed set, the attachment would raise that generation above the stamps of all
// replicas, and their differences would never be repaired.
func markUnclean(v *argonv1.Volume) {
	if len(v.GetReplicas()) < 2 || !record.AnyInSync(v) {
		return
	}
	v.Clean = false
	if v.GetEpoch() == 0 { // A volume at epoch 0 always counts as cleanly detached, so advance it to epoch 1.
		v.Epoch, v.Generation, v.EqualBefore = 1, max(v.GetGeneration(), mirror.FirstGeneration), mirror.FirstGeneration
	}
}

// advanceGenerations raises the generation of every volume in the restored catalog, and applies
// markUnclean. The regions of a replica may be stamped with a newer generation than the backup has,
// even in the same epoch. A write with an older generation would leave such a stamp unchanged, so
// the region's outdated checksum would still be trusted.
func (r *Recovery) advanceGenerations(ctx context.Context, store *catalog.Store) error {
	now := r.opts.Now()
	for batch := range slices.Chunk(byName(&r.State.Volumes), volumesPerTxn) {
		txn := store.Txn()
		for _, saved := range batch {
			v, err := store.Volumes.Get(ctx, saved.GetMeta().GetId())
			if err != nil {
				return fmt.Errorf("advance the generation of volume %s: %w", saved.GetMeta().GetName(), err)
			}
			markUnclean(v)
			v.Generation = restoredGeneration(v.GetGeneration(), now)
			txn.Put(v)
		}
		if err := txn.Commit(ctx); err != nil {
			return fmt.Errorf("advance the generations of volumes: %w", err)
		}
	}
	return nil
}
