// Package volumerecovery is the leader's loop that rebuilds the records of volumes after a recovery of the catalog.
// The rules belong in volume/mirror. An external store rebuilds the records of its own volumes.
package volumerecovery

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

const (
	// minRest and restFactor set the pause after a pass, which calls every server if a volume is waiting.
	minRest    = time.Second
	maxRest    = 30 * time.Second
	restFactor = 10
)

// Leader rebuilds the record of each volume that awaits its recovery, as soon as the necessary servers answer.
type Leader struct{ Env *resource.Env }

// Run works until ctx is canceled.
func (l Leader) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		changed, start := l.Env.View.ChangedAmong(catalog.KindVolume), time.Now()
		waiting := l.pass(ctx, l.Env.View.State())
		if backoff.Sleep(ctx, min(maxRest, minRest+restFactor*time.Since(start))) != nil || waiting {
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// pass reports whether any volume was waiting.
func (l Leader) pass(ctx context.Context, st *catalog.State) (waiting bool) {
	var inv *volumes.Inventory
	for v := range st.Volumes.Values() {
		if !record.AwaitsReplicas(v) {
			continue
		}
		if inv == nil {
			inv = volumes.TakeInventory(ctx, l.Env, st)
		}
		if err := l.rebuild(ctx, inv, v); err != nil {
			l.Env.Log.Warn("failed to rebuild volume record", "volume", v.GetMeta().GetName(), "err", err)
		}
	}
	return inv != nil
}

// rebuild fails if the record has changed since the inventory was taken.
func (l Leader) rebuild(ctx context.Context, inv *volumes.Inventory, old *catalogv1.Volume) error {
	v := proto.CloneOf(old)
	event := inv.Recover(v, l.Env.Now())
	if proto.Equal(old, v) {
		return nil
	}
	ctx, cancel := l.Env.Store.WithTimeout(ctx)
	defer cancel()
	if err := l.Env.Store.Volumes.Put(ctx, v); err != nil || event == nil {
		return err
	}
	return l.Env.Store.Events.Append(ctx, event)
}
